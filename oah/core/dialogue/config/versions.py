"""Parse an agent program's version and check that its profile supports it."""

import re
from collections.abc import Sequence

_VERSION = re.compile(r"(?<![\w.])v?(\d+(?:\.\d+)+[\w.+-]*)")


def extract_version(text: str) -> str | None:
    """Return the first version number in the text, or None."""
    found = _VERSION.search(text)
    return found.group(1).rstrip(".") if found is not None else None


def is_supported_version(version: str, known: Sequence[str]) -> bool:
    """Return whether the version matches a known prefix. An empty list accepts every version."""
    return not known or any(f"{version}.".startswith(prefix) for prefix in known)
