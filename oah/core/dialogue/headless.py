"""What a program without a screen has said: JSON on its output, read by paths.

A *spot* is a path of keys, dotted, through objects and (transparently) lists; it may name conditions on the document
it stands in: ``item.text if item.type=agent_message``, ``result if is_error=true and result^=Error`` (``^=``: begins
with). Of a stream of documents the last one that has something at a spot says it, so that what an agent said while it
worked is not its reply.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

_JSON_OPENERS = "{["
"""First characters of a document that stands among other lines."""


@dataclass(frozen=True, slots=True)
class PathCondition:
    """`path` is, or begins with, `value`."""

    path: tuple[str, ...]
    value: str
    prefix: bool = False

    def matches(self, document: Any) -> bool:
        """Whether some value there is so."""
        values = [_to_text(value) for value in _iter_values(document, self.path)]
        return any(value.startswith(self.value) if self.prefix else value == self.value for value in values)


@dataclass(frozen=True, slots=True)
class JsonSelector:
    """See the module."""

    path: tuple[str, ...]
    conditions: tuple[PathCondition, ...] = ()

    def extract(self, documents: Sequence[Any]) -> str | None:
        """The text at this spot; None where there is none."""
        for document in reversed(documents):
            if all(condition.matches(document) for condition in self.conditions):
                texts = [_to_text(value) for value in _iter_values(document, self.path)]
                if any(texts):
                    return "\n".join(text for text in texts if text)
        return None


def parse_selector(text: str) -> JsonSelector | None:
    """From a profile's words; None for none. Raises ValueError."""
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
        raise ValueError(f"path {text!r}: keys with dots between them")
    return parts


def parse_documents(text: str) -> tuple[Any, ...]:
    """All JSON documents of an output: the whole of it, or a line each, or one that begins at a line among others."""
    whole = _try_parse_json(text)
    if whole is None:
        whole = _parse_trailing_document(text)
    if whole is None:
        whole = [found for line in text.splitlines() if (found := _try_parse_json(line)) is not None]
    return tuple(whole) if isinstance(whole, list) else (whole,)


def _parse_trailing_document(text: str) -> Any:
    """A document of several lines after lines that are none."""
    lines = text.splitlines()
    openings = [at for at, line in enumerate(lines) if line.strip() in tuple(_JSON_OPENERS) and line[:1] != " "]
    return next((found for at in openings[:8] if (found := _try_parse_json("\n".join(lines[at:]))) is not None), None)


def _try_parse_json(text: str) -> Any:
    if text.lstrip()[:1] not in tuple(_JSON_OPENERS):
        return None
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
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
