"""Validate and sanitize text for storage in either database.

PostgreSQL rejects NUL characters, and lone surrogates cannot be encoded. Text is checked before a batch is built, so
that one bad item cannot fail the others.
"""

import json
import math
import re
from collections.abc import Mapping
from typing import Any

from oah.errors import InvalidRequest

ESCAPED_NUL = re.compile(r"(?<!\\)(?:\\\\)*\\u0000")
"""Matches a JSON-escaped NUL, but not an escaped backslash followed by `u0000`."""
HINT = "send valid Unicode text without NUL"
REPLACEMENT = "\ufffd"


def is_storable(text: str) -> bool:
    """Return whether both databases can store the text unchanged."""
    if "\0" in text:
        return False
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def sanitize_text(text: str) -> str:
    """Replace characters that cannot be stored. Use this for agent output, which is never rejected."""
    if is_storable(text):
        return text
    return text.replace("\0", REPLACEMENT).encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def sanitize_optional_text(text: str | None) -> str | None:
    """Apply `sanitize_text` unless the value is None."""
    return None if text is None else sanitize_text(text)


def sanitize_json(value: Any) -> Any:
    """Apply `sanitize_text` throughout a JSON value, and replace non-finite numbers with None."""
    if isinstance(value, str):
        return sanitize_text(value)
    if value is None or isinstance(value, int):
        return value
    if isinstance(value, Mapping):
        return {sanitize_text(key): sanitize_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [sanitize_json(item) for item in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value


def require_storable(**texts: str | None) -> None:
    """Raise `InvalidRequest` naming the first argument that cannot be stored. Use this for user input."""
    if is_storable("".join(filter(None, texts.values()))):
        return
    for name, text in texts.items():
        if text is not None and not is_storable(text):
            raise InvalidRequest(
                f"{name} contains a NUL or a lone surrogate", hint="send valid Unicode text without NUL"
            )


def encode_json(name: str, value: Mapping[str, Any] | None) -> str:
    """Serialize a mapping to JSON, or raise `InvalidRequest` if it cannot be stored."""
    if not value:
        return "{}"
    try:
        text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False)
    except (TypeError, ValueError) as error:
        raise InvalidRequest(f"{name} is not a valid JSON object: {error}") from error
    if ESCAPED_NUL.search(text):
        raise InvalidRequest(f"{name} contains a NUL", hint=HINT)
    require_storable(**{name: text})
    return text
