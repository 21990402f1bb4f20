"""Read and write stored documents so that releases can share them."""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any


def pick(document: Mapping[str, Any], keys: Container[str]) -> dict[str, Any]:
    """Return the entries of a document that have one of these keys."""
    return {name: value for name, value in document.items() if name in keys}
