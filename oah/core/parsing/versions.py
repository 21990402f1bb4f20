"""Compare version numbers."""

import re

_NUMBERS = re.compile(r"\d+(\.\d+)*")


def is_older(version: str, other: str) -> bool:
    """Return whether a version precedes another. Suffixes such as `-beta` do not count."""
    return _parse_numbers(version) < _parse_numbers(other)


def _parse_numbers(version: str) -> tuple[int, ...]:
    found = _NUMBERS.match(version)
    return tuple(map(int, found[0].split("."))) if found else ()
