"""Extract values from JSON documents, such as an agent's output, with path selectors.

A selector is a dotted path of object keys; lists are traversed implicitly. It may add conditions on the document, as in
`item.text if item.type=agent_message` or `result if is_error=true and result^=Error`, where `^=` tests for a prefix. In
a stream of documents the last match wins, so intermediate messages are not mistaken for the reply.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

_JSON_OPENERS = "{["
"""Characters that can start a JSON document embedded in other output."""


@dataclass(frozen=True, slots=True)
class PathCondition:
    """A test that the value at `path` equals `value`, or starts with it if `prefix` is set."""

    path: tuple[str, ...]
    value: str
    prefix: bool = False

    def matches(self, document: Any) -> bool:
        """Return whether any value at the path satisfies the condition."""
        values = [_to_text(value) for value in _iter_values(document, self.path)]
        return any(value.startswith(self.value) if self.prefix else value == self.value for value in values)


@dataclass(frozen=True, slots=True)
class JsonSelector:
    """A path into a JSON document, with conditions that the document must satisfy."""

    path: tuple[str, ...]
    conditions: tuple[PathCondition, ...] = ()

    def extract(self, documents: Sequence[Any]) -> str | None:
        """Return the text at this path in the last matching document, or None."""
        for document in reversed(documents):
            if all(condition.matches(document) for condition in self.conditions):
                texts = [_to_text(value) for value in _iter_values(document, self.path)]
                if any(texts):
                    return "\n".join(text for text in texts if text)
        return None


def parse_selector(text: str) -> JsonSelector | None:
    """Parse a selector, or return None for an empty string.

    Raises:
        ValueError: If the selector is malformed.
    """
    if not text:
        return None
    path, _, rest = text.partition(" if ")
    return JsonSelector(
        _parse_path(path), tuple(_parse_condition(part) for part in rest.split(" and ")) if rest else ()
    )


def _parse_condition(text: str) -> PathCondition:
    path, equals, value = text.partition("=")
    if not equals:
        raise ValueError(f"condition {text!r}: PATH=VALUE or PATH^=BEGINNING")
    prefix = path.endswith("^")
    return PathCondition(_parse_path(path.rstrip("^")), value, prefix)


def _parse_path(text: str) -> tuple[str, ...]:
    parts = tuple(text.strip().split("."))
    if not all(parts):
        raise ValueError(f"invalid path {text!r}: expected keys separated by dots")
    return parts


def parse_documents(text: str) -> tuple[Any, ...]:
    """Parse output as one JSON value, as a value that follows other text, or as JSON Lines."""
    whole = _try_parse_json(text)
    if whole is None:
        whole = _parse_trailing_document(text)
    if whole is None:
        whole = [found for line in text.splitlines() if (found := _try_parse_json(line)) is not None]
    return tuple(whole) if isinstance(whole, list) else (whole,)


def _parse_trailing_document(text: str) -> Any:
    """Parse a multi-line JSON document that follows non-JSON lines."""
    lines = text.splitlines()
    openings = [at for at, line in enumerate(lines) if line.strip() in tuple(_JSON_OPENERS) and line[:1] != " "]
    return next((found for at in openings[:8] if (found := _try_parse_json("\n".join(lines[at:]))) is not None), None)


def _try_parse_json(text: str) -> Any:
    if text.lstrip()[:1] not in tuple(_JSON_OPENERS):
        return None
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return None


def _iter_values(value: Any, path: tuple[str, ...]) -> Iterator[Any]:
    if isinstance(value, list):
        for each in value:
            yield from _iter_values(each, path)
    elif not path:
        yield value
    elif isinstance(value, dict) and path[0] in value:
        yield from _iter_values(value[path[0]], path[1:])


def _to_text(value: Any) -> str:
    if value is None:
        return ""
    return value if isinstance(value, str) else json.dumps(value)
