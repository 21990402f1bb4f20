"""Split a git patch into its files."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Literal

ChangeKind = Literal["added", "deleted", "renamed", "modified"]
_START = b"diff --git "


@dataclass(frozen=True, slots=True, kw_only=True)
class FilePatch:
    """One file's part of a patch. `old_path` is set for a rename, and a binary file has no line counts."""

    path: str
    old_path: str | None
    change: ChangeKind
    binary: bool
    insertions: int
    deletions: int
    text: bytes


def split_patch(patch: bytes) -> list[FilePatch]:
    """Return the files of a patch that git wrote with its default prefixes, under their real names."""
    return [_parse_file(text) for text in re.split(b"(?m)^(?=" + _START + b")", patch) if text.startswith(_START)]


def _parse_file(text: bytes) -> FilePatch:
    header, _, hunks = text.partition(b"\n@@ ")
    names = header.partition(b"\n")[0].removeprefix(_START)
    rename = re.search(rb"\nrename from (.*)\nrename to (.*)", header)
    change: ChangeKind = "renamed" if rename else "modified"
    if b"\nnew file mode " in header:
        change = "added"
    elif b"\ndeleted file mode " in header:
        change = "deleted"
    return FilePatch(
        # Names may contain spaces. Without a rename they are equal, so the first one ends in the middle of the line.
        path=_unquote(rename[2]) if rename else _unquote(names[: len(names) // 2]).removeprefix("a/"),
        old_path=_unquote(rename[1]) if rename else None,
        change=change,
        binary=b"\nGIT binary patch\n" in header or b"\nBinary files " in header,
        insertions=hunks.count(b"\n+"),
        deletions=hunks.count(b"\n-"),
        text=text,
    )


def _unquote(name: bytes) -> str:
    if name.startswith(b'"'):
        name = name[1:-1].decode("unicode_escape").encode("latin-1")
    return name.decode("utf-8", "replace")
