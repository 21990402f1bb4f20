"""Split a git patch into its files."""

from __future__ import annotations

import difflib
import re
from dataclasses import dataclass
from typing import Literal

ChangeKind = Literal["added", "deleted", "renamed", "modified"]
_START = b"diff --git "
_CONTEXT_LINES = 3
_MAX_LINE_PAIRS = 1_000_000
"""The largest product of two texts' line counts that difflib is given. Its time grows at least with that product."""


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

    @property
    def result_id(self) -> str:
        """The ID of the new content, which git may have shortened. Empty if the content does not change."""
        match = re.search(rb"\nindex \w+\.\.(\w+)", self.text.partition(b"\n@@ ")[0])
        return match[1].decode() if match else ""

    @property
    def source_id(self) -> str:
        """The ID of the old content, which git may have shortened. Empty if the content does not change."""
        match = re.search(rb"\nindex (\w+)\.\.", self.text.partition(b"\n@@ ")[0])
        return match[1].decode() if match else ""

    @property
    def converts_to_lf(self) -> bool:
        """Whether some removed lines end in CRLF, and no other line does."""
        return set(re.findall(rb"(?m)^(.).*\r$", self.text)) == {b"-"}


def split_patch(patch: bytes) -> list[FilePatch]:
    """Return the files of a patch that git wrote with its default prefixes, under their real names."""
    return [_parse_file(text) for text in re.split(b"(?m)^(?=" + _START + b")", patch) if text.startswith(_START)]


def follow_rename(file: FilePatch, name: str) -> FilePatch:
    """Return the patch of a modified or renamed file for a checkout in which its original is called `name`."""
    source, target = name.encode(), (file.path if file.old_path else name).encode()
    header, separator, hunks = file.text.partition(b"\n@@ ")
    replaced = {b"--- ": _quote(b"a/" + source), b"+++ ": _quote(b"b/" + target), b"rename from ": _quote(source)}
    lines = [_START + _quote(b"a/" + source) + b" " + _quote(b"b/" + target)]
    for line in header.split(b"\n")[1:]:
        prefix = next(filter(line.startswith, replaced), None)
        lines.append(line if prefix is None else prefix + replaced[prefix])
    return _parse_file(b"\n".join(lines) + separator + hunks)


def omit_conversion(file: FilePatch, source_id: str) -> FilePatch:
    """Return a file's patch without its conversion from CRLF to LF line endings.

    The result applies to the git object `source_id`, which is the file's old content with LF endings.
    """
    text = file.text.replace(f"\nindex {file.source_id}..".encode(), f"\nindex {source_id}..".encode(), 1)
    return _parse_file(text.replace(b"\r\n", b"\n"))


def _quote(name: bytes) -> bytes:
    return b'"' + re.sub(rb'[^ -~]|["\\]', lambda match: b"\\%03o" % match[0][0], name) + b'"'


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


def compare_texts(old: str, new: str, path: str = "") -> list[str]:
    """Return the lines of a unified diff. Only a line feed ends a line, so no other character is lost."""
    before, after = (text.removesuffix("\n").split("\n") if text else [] for text in (old, new))
    if len(before) * len(after) <= _MAX_LINE_PAIRS:
        return list(difflib.unified_diff(before, after, path, path, lineterm=""))
    return [] if before == after else [f"--- {path}", f"+++ {path}", *_build_single_hunk(before, after)]


def _build_single_hunk(before: list[str], after: list[str]) -> list[str]:
    """Replace everything between the common start and the common end, which takes linear time."""
    start = _count_equal(before, after)
    end = _count_equal(before[start:][::-1], after[start:][::-1])
    first = max(start - _CONTEXT_LINES, 0)
    removed, added = before[start : len(before) - end], after[start : len(after) - end]
    leading, trailing = before[first:start], before[len(before) - end :][:_CONTEXT_LINES]
    context = len(leading) + len(trailing)
    parts = ((" ", leading), ("-", removed), ("+", added), (" ", trailing))
    header = f"@@ -{first + 1},{context + len(removed)} +{first + 1},{context + len(added)} @@"
    return [header, *(sign + line for sign, lines in parts for line in lines)]


def _count_equal(one: list[str], other: list[str]) -> int:
    pairs = enumerate(zip(one, other, strict=False))
    return next((index for index, (left, right) in pairs if left != right), min(len(one), len(other)))
