"""Decide whether a worker keeps a session's agent warm after an attempt that has left it usable."""

from collections.abc import Callable
from dataclasses import dataclass

from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.fleet.pressure import Usage
from oah.errors import Unavailable
from oah.ports.homes import Homes
from oah.ports.store.access.audit import AuditFilter, AuditStore
from oah.worker.capacity.disk_eviction import must_free_directories


@dataclass(frozen=True, slots=True, kw_only=True)
class WarmKeeping:
    """Weighs a warm agent against the worker's limits and its disk."""

    is_enabled: bool
    audit: AuditStore
    homes: Homes
    machine: Callable[[], Usage]
    free_disk_space: Callable[[], bool]

    def allows(self, session: Session, *, has_directories: bool) -> bool:
        """Return whether the session may get another run, and its directories may stay on the disk."""
        if not self.is_enabled or _was_made_for_one_run(self.audit, session):
            return False
        return not has_directories or not must_free_directories(
            session.id, homes=self.homes, machine=self.machine, free_disk_space=self.free_disk_space
        )


def _was_made_for_one_run(audit: AuditStore, session: Session) -> bool:
    """Return whether a session was closed as it was created, as by a schedule.

    A user who closes a session leaves a record, and chooses whether its agent stays.
    """
    if session.state is not SessionState.CLOSING:
        return False
    try:
        return not audit.list_audit_entries(AuditFilter(subject=session.id, action="session.closed", limit=1)).items
    except Unavailable:
        return False
