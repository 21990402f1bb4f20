"""Interfaces for preparing, saving and cleaning up session home directories."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Protocol

from oah.core.model.home import HomeRules, SessionHome
from oah.core.model.ids import SessionId
from oah.core.model.session import Session


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedHome:
    """The directories prepared for an agent.

    Attributes:
        own_cwd: Whether `cwd` belongs to the session and is created if missing.
        state: Home metadata to store on the session.
        lost: Why the conversation cannot be resumed here: `home_lost` or `cwd_changed`.
    """

    home: str
    cwd: str
    own_cwd: bool
    state: SessionHome
    lost: str | None = None


@dataclass(frozen=True, slots=True)
class SessionDirectory:
    """A session directory found on disk. `age` is the time since it was last modified."""

    session_id: SessionId
    age: timedelta


class SessionDirectoryCleaner(Protocol):
    """Scans and removes session directories in one location. The caller decides which to remove."""

    def empty_trash(self) -> None:
        """Do a bounded amount of work on unfinished deletions. Never raises."""
        ...

    def next_batch(self, limit: int) -> Sequence[SessionDirectory]:
        """Return the next batch of directories, restarting the scan at its end. Empty if none exist. Never raises."""
        ...

    def remove(self, session_id: SessionId) -> bool:
        """Remove a session's home and working directory without following symlinks.

        A worktree with changes is kept. Returns False if nothing existed or something remains. Never raises.
        """
        ...


class Homes(Protocol):
    """Manages session homes for one worker."""

    def prepare(self, session: Session, rules: HomeRules) -> PreparedHome:
        """Prepare the session's directories, unpacking its archived home if the local copy is out of date.

        Raises AgentError `home_unavailable` if the archive cannot be read, the directory cannot be created, or no
        directory is configured for shared homes.
        """
        ...

    def save(self, place: PreparedHome, session: Session, rules: HomeRules) -> SessionHome:
        """Save the home after a turn and return the metadata to settle with the outcome.

        In archive mode, the previous archive is kept until the next save, so the session's archive exists whether or
        not the outcome commits. If the home is too large or cannot be stored, the session is bound to this host until
        the next run and no error is raised.
        """
        ...
