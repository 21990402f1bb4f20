"""Recognize the keys that people make up for a provider that needs none, such as a local model."""

import re

_MAX_LENGTH = 32
_WORD = re.compile(r"(?:[a-z]{1,14}|[A-Z]{1,14}|[a-z]{0,8}(?:[A-Z][a-z]{2,10}){1,3})\d{0,4}|\d{1,4}")
_COUNTING = "01234567890abcdefghijklmnopqrstuvwxyz"


def is_ordinary_text(key: str) -> bool:
    """Return whether a key is a guessable dummy value, such as `placeholder` or `sk-1234567890`."""
    parts = [part for part in re.split(r"[-_. <>]", key) if not _is_filler(part)]
    return sum(map(len, parts)) < _MAX_LENGTH and all(map(_WORD.fullmatch, parts))


def is_placeholder_key(name: str, value: str) -> bool:
    """Return whether a provider's key is one plain word. Masking it would corrupt each reply that has the word."""
    return name.endswith(("_API_KEY", "_AUTH_TOKEN")) and value.isalpha() and is_ordinary_text(value)


def _is_filler(part: str) -> bool:
    return part in _COUNTING or len(set(part)) == 1
