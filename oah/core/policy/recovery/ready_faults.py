"""Classify inconsistencies between a session's state in SQL and in the broker."""

from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum

from oah.core.model.ids import ClaimToken
from oah.core.model.sessions.session import Placement


class Fault(StrEnum):
    """Kinds of inconsistency between SQL and the broker."""

    NO_PLACE = "no_place"
    """The session has an eligible run but is missing from the broker, so it would never be claimed."""
    READY_WHILE_OWNED = "ready_while_owned"
    """The session has a live owner in SQL but is claimable in the broker."""
    OWNER_WITHOUT_LEASE = "owner_without_lease"
    """The session has a live owner in SQL but no matching lease in the broker."""
    LEASE_WITHOUT_OWNER = "lease_without_owner"
    """The session is leased in the broker but has no owner in SQL."""
    STALE_OWNER = "stale_owner"
    """The owner's liveness mark has expired, but the session has not been recovered."""
    READY_WHILE_HELD = "ready_while_held"
    """The session is held in SQL but is claimable in the broker."""
    STALE = "stale"
    """The session is claimable but has no eligible run in SQL."""
    FOREIGN = "foreign"
    """The session is claimable but unknown to SQL. It was deleted or belongs to another deployment."""
    STRAY = "stray"
    """A ready set lists the session, but the session's broker record disagrees or is missing."""
    TORN = "torn"
    """The session is in only some of the ready indexes, so counts and claims disagree."""


FAULT_DESCRIPTIONS = {
    Fault.NO_PLACE: "session(s) with eligible runs are missing from Redis",
    Fault.READY_WHILE_OWNED: "owned session(s) are in a ready queue",
    Fault.OWNER_WITHOUT_LEASE: "session(s) have an owner in SQL and no lease",
    Fault.LEASE_WITHOUT_OWNER: "leased session(s) have no owner in SQL",
    Fault.STALE_OWNER: "owner(s) have been stale for over a lease period without recovery",
    Fault.READY_WHILE_HELD: "held session(s) are in a ready queue",
    Fault.STALE: "ready session(s) have no run to start",
    Fault.FOREIGN: "ready session(s) do not exist in SQL",
    Fault.STRAY: "ready queue entries have no matching session state",
    Fault.TORN: "ready session(s) are missing from an index",
}

LEADER_ONLY_FAULTS = frozenset(
    {Fault.READY_WHILE_OWNED, Fault.OWNER_WITHOUT_LEASE, Fault.LEASE_WITHOUT_OWNER, Fault.STALE_OWNER}
)
"""Ownership faults, which only the leader may repair."""


@dataclass(frozen=True, slots=True)
class OwnershipView:
    """State of a session with an owner row. `token` is None if the broker has no lease."""

    mark_age: timedelta
    owner: ClaimToken
    place: Placement
    token: ClaimToken | None


def find_owner_fault(seen: OwnershipView, *, lease: timedelta) -> Fault | None:
    """Check an owner row against the broker's state."""
    if seen.mark_age > lease:
        return Fault.STALE_OWNER
    match seen.place:
        case Placement.LEASED | Placement.PARKED:
            return None if seen.token == seen.owner else Fault.OWNER_WITHOUT_LEASE
        case Placement.READY:
            return Fault.READY_WHILE_OWNED
        case _:
            return Fault.OWNER_WITHOUT_LEASE


def find_queued_fault(place: Placement, *, held: bool, eligible: bool) -> Fault | None:
    """Check an unowned session with queued runs against the broker's state."""
    if held:
        return Fault.READY_WHILE_HELD if place is Placement.READY else None
    if not eligible:
        return None
    match place:
        case Placement.IDLE:
            return Fault.NO_PLACE
        case Placement.LEASED | Placement.PARKED:
            return Fault.LEASE_WITHOUT_OWNER
        case _:
            return None


def find_ready_fault(*, known: bool, eligible: bool, held: bool, owned: bool) -> Fault | None:
    """Check a session that is ready in the broker against SQL."""
    if not known:
        return Fault.FOREIGN
    if owned:
        return Fault.READY_WHILE_OWNED
    if held:
        return Fault.READY_WHILE_HELD
    return None if eligible else Fault.STALE
