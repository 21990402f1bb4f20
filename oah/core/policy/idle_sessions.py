"""Decide whether an idle session may be closed. Retention later deletes a closed session's files, so doubt keeps it."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from oah.core.model.home import EMPTY_SNAPSHOT
from oah.core.model.report import RunReport
from oah.core.model.session import Session
from oah.core.model.watch import REPOSITORY_LABEL


class KeepReason(StrEnum):
    """Why an idle session stays open."""

    BUSY = "busy"
    PAUSED = "paused"
    AUTOMATED = "automated"
    UNPUBLISHED = "unpublished_work"
    UNAPPLIED = "unapplied_work"
    FILES = "has_files"
    PULL_REQUEST = "open_pull_request"
    UNKNOWN_PULL_REQUEST = "unreadable_pull_request"


@dataclass(frozen=True, slots=True)
class Activity:
    """A summary of a session's finished runs, which outlives them.

    Attributes:
        last_at: When the last run ended, or else when the session was created.
        secured_change: The size of the session's whole change, if that change is known to be empty or published.
    """

    last_at: datetime
    secured_change: str | None = None

    def after_run(self, ended_at: datetime, report: RunReport | None) -> Activity:
        """Add the next run. One that never started has no `report`."""
        if report is None:
            return Activity(ended_at, self.secured_change)
        whole = report.session_diff
        is_published = report.publication is not None and report.publication.commit is not None
        if whole is None or whole.files is None or whole.warning:
            return Activity(ended_at, "unknown" if is_published else None)
        size = f"{whole.files} {whole.insertions} {whole.deletions}"
        # An upload between two runs shows only in the size.
        is_unchanged = report.diff is not None and report.diff.files == 0 and size == self.secured_change
        return Activity(ended_at, size if is_published or is_unchanged or not whole.files else None)


@dataclass(frozen=True, slots=True, kw_only=True)
class IdleSession:
    """An open session that has had no run for some time.

    Attributes:
        is_busy: Whether it has an unfinished run, a pending message or a live agent.
        is_automated: Whether a schedule or an event route submits to it.
    """

    session: Session
    activity: Activity
    is_busy: bool
    is_held: bool
    is_automated: bool


def find_use(idle: IdleSession) -> KeepReason | None:
    """Return why more runs are expected."""
    if idle.is_busy:
        return KeepReason.BUSY
    if idle.is_held:
        return KeepReason.PAUSED
    if idle.is_automated or REPOSITORY_LABEL in idle.session.labels:  # A watch closes its own sessions.
        return KeepReason.AUTOMATED
    return None


def find_work(idle: IdleSession) -> KeepReason | None:
    """Return the kind of work that may exist only in this session. `FILES` applies unless its directory is empty."""
    session = idle.session
    if session.has_uploads:
        return KeepReason.UNAPPLIED
    if session.cwd is not None or session.home is None or session.home.snapshot == EMPTY_SNAPSHOT:
        return None
    if session.repository is None and session.worktree is None:
        return KeepReason.FILES
    if idle.activity.secured_change is not None:
        return None
    return KeepReason.UNAPPLIED if session.repository is None else KeepReason.UNPUBLISHED
