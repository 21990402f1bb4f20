"""Read optional fields of messages. A field of the wrong type counts as missing."""

from collections.abc import Mapping
from typing import Any

Json = Mapping[str, Any]


def get_value(document: object, *path: str) -> object:
    """Return the value at the path, or None."""
    for key in path:
        document = document.get(key) if isinstance(document, dict) else None
    return document


def get_text(document: object, *path: str) -> str:
    """Return the string at the path, or an empty string."""
    value = get_value(document, *path)
    return value if isinstance(value, str) else ""


def get_object(document: object, *path: str) -> Json:
    """Return the object at the path, or an empty one."""
    value = get_value(document, *path)
    return value if isinstance(value, dict) else {}


def get_list(document: object, *path: str) -> list[object]:
    """Return the list at the path, or an empty one."""
    value = get_value(document, *path)
    return value if isinstance(value, list) else []


def has_extension(document: object, key: str, value: str) -> bool:
    """Return whether any vendor's part of `_meta` has this value."""
    return any(get_text(vendor, key) == value for vendor in get_object(document, "_meta").values())
