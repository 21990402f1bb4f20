"""Decide whether a session's owner is lost.

A session is orphaned when neither Redis nor SQL has confirmed its lease for a full lease period, the epoch has been
open for that long, and no clock jump was detected.

The caller must read SQL before Redis, and make its write conditional on the `seen_at` that it read. A later
confirmation then cannot be missed, however slow the caller is.
"""

from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.sessions.session import Placement


@dataclass(frozen=True, slots=True)
class OrphanRules:
    """`lease` is the lifetime of both a Redis lease and a SQL liveness mark."""

    lease: timedelta


@dataclass(frozen=True, slots=True)
class OrphanView:
    """An owner row and the broker's state for its session, read in that order.

    Attributes:
        mark_age: Age of the liveness mark, by the database clock.
        life: Remaining lease time in the broker. Negative once expired.
        open_for: How long the shard has been open in this epoch, or None if it is not open.
        is_suspended: Whether recovery is suspended after a clock jump or leader change.
    """

    mark_age: timedelta
    place: Placement
    same_token: bool
    life: timedelta | None
    open_for: timedelta | None
    is_suspended: bool


@dataclass(frozen=True, slots=True)
class Orphan:
    """Both the lease and the liveness mark have expired, so the run can be recovered."""


@dataclass(frozen=True, slots=True)
class Restore:
    """The lease is gone but the liveness mark is valid. Restore the lease until the mark expires."""

    life: timedelta


@dataclass(frozen=True, slots=True)
class Wait:
    """Nothing to do now."""

    reason: str


Decision = Orphan | Restore | Wait


def evaluate_owner(view: OrphanView, rules: OrphanRules) -> Decision:
    """Decide how to handle an owner row. A lease with a different claim token does not confirm this owner."""
    holds_lease = view.place in (Placement.LEASED, Placement.PARKED) and view.same_token
    if holds_lease and view.life is not None and view.life > timedelta(0):
        return Wait("leased")
    if view.mark_age < rules.lease:
        return Restore(rules.lease - view.mark_age)
    if view.is_suspended:
        return Wait("on_hold")
    if view.open_for is None or view.open_for < rules.lease:
        return Wait("shard_young")
    return Orphan()
