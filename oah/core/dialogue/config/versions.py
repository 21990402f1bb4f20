"""Parse an agent program's version and check that its profile supports it."""

from __future__ import annotations

import re
from collections.abc import Sequence

_VERSION = re.compile(r"(?<![\w.])v?(\d+(?:\.\d+)+[\w.+-]*)")
_NUMBERS = re.compile(r"\d+(\.\d+)*")


def extract_version(text: str) -> str | None:
    """Return the first version number in the text, or None."""
    found = _VERSION.search(text)
    return found.group(1).rstrip(".") if found is not None else None


def is_supported_version(version: str, known: Sequence[str]) -> bool:
    """Return whether the version matches a known prefix. An empty list accepts every version."""
    return not known or any(f"{version}.".startswith(prefix) for prefix in known)


def is_older(version: str, other: str) -> bool:
    """Return whether a version precedes another. Suffixes such as `-beta` do not count."""
    return _parse_numbers(version) < _parse_numbers(other)


def _parse_numbers(version: str) -> tuple[int, ...]:
    found = _NUMBERS.match(version)
    return tuple(map(int, found[0].split("."))) if found else ()
