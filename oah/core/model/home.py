"""Session home directories, where agents store their conversation state."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any


class HomeMode(StrEnum):
    """How a session's home is made available across hosts."""

    LOCAL = "local"
    """Kept on one host. On any other host the conversation starts fresh."""
    ARCHIVED = "archived"
    """Archived after each run and restored on the host that resumes the session."""
    SHARED = "shared"
    """On a volume that all workers mount at the same path."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Worktree:
    """A git worktree of `repo` on its own branch, which starts at `ref` (HEAD if None)."""

    repo: str
    ref: str | None = None

    def to_dict(self) -> dict[str, Any]:
        """Serialize for storage and API responses."""
        return {"repo": self.repo} if self.ref is None else {"repo": self.repo, "ref": self.ref}


def worktree_from_dict(document: Mapping[str, Any] | None) -> Worktree | None:
    """Deserialize the output of `Worktree.to_dict`, or return None if it is empty."""
    return Worktree(repo=document["repo"], ref=document.get("ref")) if document else None


_REF = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_./+@-]{0,254}\Z")


def is_valid_git_ref(text: str) -> bool:
    """Return whether the text is a plain git ref, rather than an option, range or expression."""
    return _REF.match(text) is not None and ".." not in text and "@{" not in text


@dataclass(frozen=True, slots=True, kw_only=True)
class HomeRules:
    """A profile's home directory settings.

    Attributes:
        exclude: Globs to leave out of archives.
        same_cwd: Whether resuming requires the original working directory.
        worktree: Default for sessions that specify no working directory.
    """

    mode: HomeMode = HomeMode.LOCAL
    exclude: tuple[str, ...] = ()
    same_cwd: bool = True
    worktree: Worktree | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionHome:
    """The location of a session's home as of its last run.

    Attributes:
        host: Host name, for display only.
        place: ID of the homes directory, used to compare locations.
        archive: Blob key of the latest archive.
        work: Blob keys of the working directory's last successful archive. It may be outdated if `archive` is None.
        generation: Sequence number of that archive.
        bound: Whether runs wait for this location. Cleared when it has been unavailable for too long.
        branch: The git branch that was checked out in `cwd` when the run ended.
    """

    mode: HomeMode
    host: str
    place: str
    cwd: str
    archive: str | None = None
    work: tuple[str, ...] = ()
    generation: int = 0
    bound: bool = True
    branch: str | None = None

    @property
    def pinned_location(self) -> str | None:
        """The only location where the session can resume, or None if its home is portable or lost."""
        local = self.mode is HomeMode.LOCAL or (self.mode is HomeMode.ARCHIVED and self.archive is None)
        return self.place or None if local and self.bound else None

    def to_dict(self) -> dict[str, Any]:
        """Serialize for storage."""
        document = {**asdict(self), "mode": str(self.mode), "work": list(self.work)}
        if not self.work:
            del document["work"]
        if self.branch is None:
            del document["branch"]
        return document


def session_home_from_dict(document: Mapping[str, Any] | None) -> SessionHome | None:
    """Deserialize the output of `SessionHome.to_dict`, or return None if it is missing or invalid."""
    if not document:
        return None
    known = {name: document[name] for name in SessionHome.__slots__ if name in document}
    try:
        return SessionHome(**{**known, "mode": HomeMode(known["mode"]), "work": tuple(known.get("work", ()))})
    except (KeyError, TypeError, ValueError):
        return None
