"""Replace a session's former paths in its transcript, so that the model names files that it can open."""

import json
import re
from collections.abc import Mapping

_SIGNED = (b'"signature"', b'"encrypted_content"', b'"thoughtSignature"')
"""Marks of a record that the provider has signed, and would refuse after any change."""


def relocate_records(data: bytes, moves: Mapping[str, str]) -> bytes:
    """Return JSON lines with each old directory replaced by its new one. A repeated call changes nothing."""
    paths = {_encode(new): _encode(new) for new in moves.values()}  # A new path may start with an old one.
    paths |= {_encode(old): _encode(new) for old, new in moves.items()}
    either = b"|".join(map(re.escape, sorted(paths, key=len, reverse=True)))
    pattern = re.compile(rb"(?:%b)(?![\w-])" % either)
    return b"".join(
        line if any(mark in line for mark in _SIGNED) else pattern.sub(lambda found: paths[found[0]], line)
        for line in data.splitlines(keepends=True)
    )


def _encode(path: str) -> bytes:
    return json.dumps(path, ensure_ascii=False)[1:-1].encode(errors="replace")
