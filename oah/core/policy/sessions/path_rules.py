"""Apply a user's rules about paths to a copy of the files that they name.

A rule has the form `Edit(PATTERN)`. The pattern follows gitignore, except that `//` starts an absolute path. Rules that
start at the home or at a project also exist in that form. See `oah.core.dialogue.user_settings`.
"""

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import pairwise
from typing import Any

lazy from oah.core.model.sessions.delegation import read_delegated
lazy from oah.core.model.sessions.session import Session

_RULE = re.compile(r"(Read|Edit|Write|MultiEdit|NotebookEdit|Glob|Grep)(?:\((.*)\))?", re.DOTALL)
_SEARCH_TOOLS = ("Glob", "Grep")
_EXCEPTION = re.compile(r"!(?!\.\.?/|[/~])[^\[\\]*[^\[\\/]")
"""The exceptions whose effect is certain. Any other is ignored, which only withholds more files."""
type _Segments = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Original:
    """The user's directory `path`, which is the subdirectory `directory` in a session's copy."""

    path: str
    directory: str = ""

    def locate_in(self, top: str) -> tuple[str, str]:
        """Return a directory of the user and the matching directory in the session's copy, whose root is `top`.

        Normally these are the roots of both checkouts. If `path` leads through a link and does not show its root, they
        are the subdirectories instead.
        """
        path, below = self.path.rstrip("/"), f"/{self.directory}".rstrip("/")
        return (path.removesuffix(below), top) if path.endswith(below) else (path, top + below)


def find_original(lineage: Sequence[Session]) -> Original | None:
    """Return the user's directory of which a session has a copy, or None if the session has no copy.

    `lineage` lists the session and then its ancestors, ending with the session that the user started.
    """
    own = lineage[-1]
    path = own.worktree.repo if own.worktree else own.cwd
    if path is None or lineage[0].cwd is not None:
        return None
    shared = (delegated["files"] for delegated in map(read_delegated, lineage) if delegated)
    return Original(path, next((files["directory"] for files in shared if files), ""))


def anchor_in_copy(rules: Mapping[str, Any], original: Original | None, top: str) -> Mapping[str, Any]:
    """Make the `deny` and `ask` rules for the user's directory also cover the session's copy of it.

    `original` is the user's directory, and `top` is the root of the copy. The existing rules are kept.
    """
    if original is None:
        return rules
    moved = {
        kind: list(dict.fromkeys(each for rule in rules[kind] for each in (rule, *_move(rule, original, top))))
        for kind in ("deny", "ask")
        if kind in rules
    }
    return {**rules, **moved}


def _move(rule: str, original: Original, top: str) -> Iterator[str]:
    match = _RULE.fullmatch(rule)
    if (
        match is None
        or not match[2]
        or match[2].startswith("!")
        or not (original.directory or match[2].startswith("//"))
    ):
        return
    if (pattern := _resolve(match[2], original.path)) is None:
        return
    source, target = map(_split, original.locate_in(top))
    if match[2].endswith("/**"):
        pattern += ("**",)
    for rest in sorted(_consume(pattern, source)):
        yield f"{match[1]}(//{'/'.join(target + (rest or ('**',)))})"


def restricts_editing(rules: Iterable[str], path: str, *, cwd: str) -> bool:
    """Return whether the rules of one settings file cover an edit of an absolute path.

    An agent may not edit a file that it cannot read. As in gitignore, the last rule for a file or a directory decides.
    An exception such as `Read(!NAME)` only lifts relative rules of the same tool, and not below a covered directory.
    """
    names = _split(path)
    covered: dict[tuple[str, bool], set[int]] = defaultdict(set)
    for match in filter(None, map(_RULE.fullmatch, rules)):
        tool, text = match[1], (match[2] or "").strip()
        if tool in _SEARCH_TOOLS:
            continue
        if text in ("", "*"):
            return True
        if _EXCEPTION.fullmatch(text):
            covered[tool, False] -= _find_depths(_resolve(text[1:], cwd), names)
        elif not text.startswith("!"):
            covered[tool, text.startswith("//")] |= _find_depths(_resolve(text, cwd), names)
    return any(covered.values())


def _find_depths(pattern: _Segments | None, path: _Segments) -> set[int]:
    """Return the depth of each directory in `path`, and of the file itself, that the pattern names."""
    if not pattern:
        return set() if pattern is None else {0}
    remaining, depths = {pattern}, set()
    for depth, name in enumerate(path, start=1):
        remaining = {*_advance(each, name) for each in remaining if each}
        if () in remaining:
            depths.add(depth)
    return depths


def _resolve(pattern: str, cwd: str) -> _Segments | None:
    """Resolve a rule's pattern against `cwd`, and return its segments from the file system's root.

    Returns None for a pattern that starts with `~` or a single `/`, because it has a separate absolute form.
    The program drops a final `/**` first, so `NAME/**` matches at any depth as `NAME` does.
    """
    if pattern.startswith("//"):
        return _split(pattern.removesuffix("/**"))
    if pattern.startswith(("/", "~")):
        return None
    relative = pattern.removeprefix("./").removesuffix("/**").rstrip("/")
    return _split(f"{cwd}/{relative}" if "/" in relative else f"{cwd}/**/{relative}")


def _split(path: str) -> _Segments:
    """Split a path pattern into segments. Consecutive `**` are merged, because matching recurses once for each."""
    names = posixpath.normpath(f"/{path}").split("/")
    return tuple(name for before, name in pairwise(names) if name and not name == before == "**")


def _consume(pattern: _Segments, path: _Segments) -> set[_Segments]:
    """Match the start of `pattern` against `path`, and return each possible remainder of the pattern.

    The remainders apply to the files below `path`. An empty remainder means that all of `path` is covered.
    """
    remaining = {pattern}
    for name in path:
        remaining = {*_advance(each, name) for each in remaining}
    return remaining


def _advance(pattern: _Segments, name: str) -> Iterator[_Segments]:
    if not pattern:
        yield pattern
    elif pattern[0] == "**":
        yield pattern
        yield from _advance(pattern[1:], name)
    elif name in (pattern[0], re.sub(r"\\(.)", r"\1", pattern[0])) or _matches(pattern[0], name):
        yield pattern[1:]


def _matches(segment: str, name: str) -> bool:
    """Return whether a segment can match a name. Programs disagree about some classes, which match anything here."""
    glob = re.sub(r"\\([*?\[])|\\(.)", lambda found: f"[{found[1]}]" if found[1] else found[2], segment)
    if "]" in glob and any(start in glob for start in ("[!", "[^", "[:")):
        glob = f"{glob.partition('[')[0]}*{glob.rpartition(']')[2]}"
    return fnmatchcase(name.lower(), glob.lower())
