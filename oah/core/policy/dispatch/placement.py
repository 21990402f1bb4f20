"""Compare a session's state in the broker with SQL and choose a repair."""

from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.runs.run import ReadyClass
from oah.core.model.sessions.session import HoldReason, Placement


@dataclass(frozen=True, slots=True)
class PlacementRules:
    """The lease duration that decides whether a worker still owns a session.

    The owner keeps renewing a timestamp in SQL, its *liveness mark*. The mark is valid while younger than `lease`.
    """

    lease: timedelta


@dataclass(frozen=True, slots=True)
class PlacementView:
    """The state in SQL and in the broker of a session with queued runs.

    `mark_age` is the age of the owner's liveness mark, or None if the session has no owner row. `place` is the
    session's state in the broker.
    """

    eligible: ReadyClass | None
    holds: tuple[HoldReason, ...]
    mark_age: timedelta | None
    place: Placement


@dataclass(frozen=True, slots=True)
class InPlace:
    """Nothing to repair."""


@dataclass(frozen=True, slots=True)
class PutReady:
    """Mark the session ready, because it has an eligible run."""

    ready_class: ReadyClass


@dataclass(frozen=True, slots=True)
class PutHeld:
    """Hold the session in the broker, because it is held in SQL."""


@dataclass(frozen=True, slots=True)
class PutLeased:
    """Restore a valid owner's missing lease until its liveness mark expires."""

    life: timedelta


Decision = InPlace | PutReady | PutHeld | PutLeased


def evaluate_placement(view: PlacementView, rules: PlacementRules) -> Decision:
    """Choose a repair. An owner takes precedence over holds, and holds over eligible runs.

    Existing leases are left alone: a mismatched one is a claim in flight or will expire. Stale owners are left to
    recovery.
    """
    leased = view.place in (Placement.LEASED, Placement.PARKED)
    if view.mark_age is not None:
        if leased or view.mark_age >= rules.lease:
            return InPlace()
        return PutLeased(rules.lease - view.mark_age)
    if leased:
        return InPlace()
    if view.holds:
        return InPlace() if view.place is Placement.HELD else PutHeld()
    if view.eligible is not None and view.place is not Placement.READY:
        return PutReady(view.eligible)
    return InPlace()
