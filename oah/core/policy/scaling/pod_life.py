"""Decide the next stage of a single-use worker. Its pod is deleted once the stage is `spent`.

    fresh ──> serving <──> delegating
               │   ↑
               │   ↓
               │  unsaved
               ↓   ↓
               spent

A worker is spent only when the blob store has its files, or when its session was deleted, has continued on another
disk or was released. A user *releases* a session by closing it, and is warned about its unsaved files.

Until it is spent, a worker starts its session's runs itself, so that a full pool cannot hold them up.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import timedelta
from enum import Enum, auto
from typing import assert_never

from oah.core.model.fleet.worker import WorkerUse
from oah.core.model.storage.home import FileWarning, FileWarningCode, SessionHome

START_PATIENCE = timedelta(seconds=30)
"""How long a worker with saved files waits for a ready run that does not start, as under a workspace's limit."""
RELEASE_DELAY = timedelta(hours=1)
"""How long a released session's unsaved files are kept, so that its user can reopen it."""
_USER_ACTORS = ("person:", "key:", "local")


class Disk(Enum):
    """How the worker's copy of the session's files relates to the session's record in SQL."""

    SAVED = auto()
    AHEAD = auto()
    """The disk may have changes of an attempt that took no snapshot, and the record does not say so yet."""
    UNSAVED = auto()
    """The session's record names this disk as the only current copy."""
    OBSOLETE = auto()
    """The record names another disk, or none."""


class Action(Enum):
    """The work that a worker does for its idle session."""

    SAVE = auto()
    """Record the disk as unsaved, and take a snapshot."""
    SAVE_LAST = auto()
    """Try once more to save a released session's files."""
    DISCARD = auto()
    """Report that the unsaved files end with the pod."""
    TAKE = auto()
    """Move the session to this worker's own lane if it has a ready run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Leased:
    """The worker has the session's run or its warm agent."""

    has_children: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Idle:
    """The worker holds no lease on its session.

    Attributes:
        has_left: Whether the session is closed, sleeps or runs on another worker.
        ready_for: How long one of its runs has been ready to start, or None if none is.
        is_accepting: Whether the worker may start a run.
        released_for: How long ago a user released the session, or None if none has.
        has_tried_last: Whether `SAVE_LAST` was done since then.
    """

    disk: Disk
    has_left: bool = False
    has_idled_out: bool = False
    ready_for: timedelta | None = None
    is_accepting: bool = True
    released_for: timedelta | None = None
    has_tried_last: bool = False


@dataclass(frozen=True, slots=True)
class Deleted:
    """The session no longer exists."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Arrival:
    """A turn began on this disk while the session's record named another one, or none.

    Attributes:
        previous: The record at that time.
        here: The same files as a record of this disk.
    """

    previous: SessionHome | None
    here: SessionHome


@dataclass(frozen=True, slots=True)
class Step:
    """A worker's next stage, and its work in that stage."""

    use: WorkerUse
    action: Action | None = None


def decide(use: WorkerUse, session: Leased | Idle | Deleted) -> Step:
    """Return the next step of a worker in the stage `use`."""
    if use is WorkerUse.SPENT:
        return Step(use)
    match session:
        case Leased():
            return Step(WorkerUse.DELEGATING if session.has_children else WorkerUse.SERVING)
        case Idle():
            return _decide_idle(session)
        case Deleted():
            return Step(WorkerUse.SPENT)
        case _:
            assert_never(session)


def locate(home: SessionHome | None, arrival: Arrival | None) -> SessionHome | None:
    """Return the record of where a session's files are after a lost attempt.

    `home` is the record in SQL, which learns of a new disk only with its first save. If no worker has saved since the
    `arrival`, the files are on the disk where that turn began.
    """
    if arrival is not None and _identify_save(home) == _identify_save(arrival.previous):
        return arrival.here
    return home


def _identify_save(home: SessionHome | None) -> tuple[str, int] | None:
    return None if home is None else (home.place, home.generation)


def classify_disk(home: SessionHome | None, place: str | None, *, is_interrupted: bool) -> Disk:
    """Compare the session's files on the disk `place` with `home`, their record in SQL.

    `is_interrupted` means that the disk has the files of a lost attempt.
    """
    if home is None or home.place != place:
        return Disk.OBSOLETE
    if home.unsaved:
        return Disk.UNSAVED
    return Disk.SAVED if home.is_saved and not is_interrupted else Disk.AHEAD


def mark_unsaved(home: SessionHome) -> SessionHome:
    """Return a record that makes the session's runs wait for its disk, and that warns if the disk is lost."""
    message = f"an attempt ended without a snapshot; the only current copy is on {home.host}"
    warnings = (*home.warnings, FileWarning(FileWarningCode.NOT_SAVED, message))
    return replace(home, unsaved=True, bound=True, archive=None, generation=home.generation + 1, warnings=warnings)


def is_released(history: Iterable[tuple[str, str]]) -> bool:
    """Return whether a user has closed a closed session, given the actions and actors of its audit, newest first.

    Some automatic closes leave no entry, so a close before the last reopening does not count.
    """
    changes = (each for each in history if each[0] in ("session.closed", "session.reopened"))
    action, actor = next(changes, ("", ""))
    return action == "session.closed" and actor.startswith(_USER_ACTORS)


def _decide_idle(session: Idle) -> Step:
    if session.disk is Disk.AHEAD:
        return Step(WorkerUse.UNSAVED, Action.SAVE)
    if session.disk is Disk.UNSAVED:
        return _decide_unsaved(session)
    if session.disk is Disk.OBSOLETE or session.has_left:
        return Step(WorkerUse.SPENT)
    if session.ready_for is None:
        return Step(WorkerUse.SPENT if session.has_idled_out else WorkerUse.SERVING)
    if session.is_accepting and session.ready_for < START_PATIENCE:
        return Step(WorkerUse.SERVING, Action.TAKE)
    return Step(WorkerUse.SPENT)


def _decide_unsaved(session: Idle) -> Step:
    if session.released_for is None or session.released_for < RELEASE_DELAY:
        return Step(WorkerUse.UNSAVED, Action.TAKE if session.is_accepting else None)
    if not session.has_tried_last:
        return Step(WorkerUse.UNSAVED, Action.SAVE_LAST)
    return Step(WorkerUse.SPENT, Action.DISCARD)
