"""Match paths as git matches a `:(glob)` pathspec, for code that has a list of paths but no repository."""

import posixpath
import re
from fnmatch import fnmatchcase
from functools import lru_cache

_CLASSES = {
    "alnum": "a-zA-Z0-9",
    "alpha": "a-zA-Z",
    "blank": " \t",
    "cntrl": "\x01-\x1f\x7f",
    "digit": "0-9",
    "graph": '"-~!',
    "lower": "a-z",
    "print": " -~",
    "punct": ":-@!-/[-`{-~",
    "space": " \t-\r",
    "upper": "A-Z",
    "xdigit": "0-9a-fA-F",
}
_GIT_SYNTAX = re.compile(rf"\\(?P<escaped>.)|\[:(?P<class>{'|'.join(_CLASSES)}):\]|\[\^")


def matches_glob(path: str, pattern: str) -> bool:
    """Return whether a pattern matches a path or one of its directories, ignoring case."""
    names = path.casefold().split("/")
    matched = {0}  # The numbers of leading names that the segments so far can match.
    for literal, segment in _split(pattern):
        if segment == "**":
            matched = set(range(min(matched), len(names)))
        else:
            candidates = matched - {len(names)}
            matched = {each + 1 for each in candidates if names[each] == literal or fnmatchcase(names[each], segment)}
        if not matched:
            return False
    return True


@lru_cache(maxsize=1024)
def _split(pattern: str) -> tuple[tuple[str, str], ...]:
    """Return each segment as it was written, and in the syntax of `fnmatch`."""
    segments = posixpath.normpath(pattern.casefold()).split("/")
    return tuple((each, _GIT_SYNTAX.sub(_translate, each).casefold()) for each in segments if each not in ("", "."))


def _translate(found: re.Match[str]) -> str:
    if character := found["escaped"]:
        return f"[{character}]" if character in "*?[" else character
    return _CLASSES[found["class"]] if found["class"] else "[!"
