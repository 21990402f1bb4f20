"""Find the places in a prompt at which a program would read a file by itself.

A *mention* is `@` and a path, such as `@../notes.txt`. Some programs send a mentioned file to their model without a
tool call, so no approval or deny rule applies. They differ in where a mention ends, so only its start is examined.
"""

import re
import unicodedata
from collections.abc import Callable, Container
from itertools import islice
from typing import Literal

type ListNames = Callable[[Literal["/", "."]], Container[str] | None]
"""Returns the normalized names in the root or the working directory, or None if they are unknown."""

_MAX_PATH = 4096
_MAX_NAME = 255
_MAX_EXAMINED = 1000
_START = re.compile(r"(?<![!-~])@(?=[^ \t\n])")
_PATH = re.compile(r'"\s*([^"]*)|([^ \t\n]*)')
_NAME_CONTINUES = re.compile(r"[.-]?\w", re.ASCII)
_IMAGE = re.compile(r"""\.(?:png|jpe?g|gif|webp)['"]?(?:[ \t]*$| /)""", re.IGNORECASE | re.MULTILINE)


def has_mention(text: str) -> bool:
    """Return whether any word starts with `@`, whether or not it names a file."""
    return _START.search(text) is not None


def find_file_mentions(text: str, list_names: ListNames) -> list[int]:
    """Return the offset of each `@` that may name a file. `@property` and `@someone` usually name none."""
    starts = (found.start() for found in _START.finditer(text))
    examined = [at for at in islice(starts, _MAX_EXAMINED) if _may_name_file(text[at + 1 : at + _MAX_PATH], list_names)]
    return [*examined, *starts]


def escape_mentions(text: str, offsets: list[int]) -> str:
    """Put a backslash before each mention, so that it no longer starts a word."""
    return "\\".join(text[start:end] for start, end in zip([0, *offsets], [*offsets, len(text)], strict=True))


def has_image_path(text: str) -> bool:
    """Return whether a full-screen program may take a pasted line for an image that was dropped on its terminal."""
    return _IMAGE.search(text) is not None


def normalize_name(name: str) -> str:
    """Return the form in which file names are compared."""
    return unicodedata.normalize("NFC", name)


def _may_name_file(rest: str, list_names: ListNames) -> bool:
    found = _PATH.match(rest)
    assert found is not None  # The second alternative can be empty.
    path = normalize_name(found[1] or found[2] or "")
    is_cut = found.end() >= _MAX_PATH - 1
    # A program may drop invisible characters, and resolves `..` without looking at the directories.
    if is_cut or path.startswith(("~", ".")) or ".." in path or not path.replace("\n", "").isprintable():
        return True
    names = list_names("/" if path.startswith("/") else ".")
    name = path.lstrip("/").partition("/")[0][:_MAX_NAME]
    if names is None or (path.startswith("/") and not name[:1].isalnum()):
        return True
    ends = (end for end in range(1, len(name) + 1) if not _NAME_CONTINUES.match(name, end))
    return any(name[:end] in names for end in ends)
