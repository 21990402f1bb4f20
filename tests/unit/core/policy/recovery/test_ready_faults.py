"""Tests for classifying session inconsistencies between SQL and Redis."""

from datetime import timedelta

import pytest

from oah.core.model.ids import ClaimToken
from oah.core.model.sessions.session import Placement
from oah.core.policy.recovery.ready_faults import (
    FAULT_DESCRIPTIONS,
    LEADER_ONLY_FAULTS,
    Fault,
    OwnershipView,
    find_owner_fault,
    find_queued_fault,
    find_ready_fault,
)

LEASE = timedelta(seconds=6)
OWN, OTHER = ClaimToken("a" * 32), ClaimToken("b" * 32)


@pytest.mark.parametrize(
    ("age", "place", "token", "fault"),
    [
        (0.5, Placement.LEASED, OWN, None),
        (0.5, Placement.PARKED, OWN, None),
        (0.5, Placement.LEASED, OTHER, Fault.OWNER_WITHOUT_LEASE),
        (0.5, Placement.IDLE, None, Fault.OWNER_WITHOUT_LEASE),
        (0.5, Placement.READY, None, Fault.READY_WHILE_OWNED),
        (7.0, Placement.LEASED, OWN, Fault.STALE_OWNER),
    ],
)
def test_owner_is_checked_against_lease(
    age: float, place: Placement, token: ClaimToken | None, fault: Fault | None
) -> None:
    assert find_owner_fault(OwnershipView(timedelta(seconds=age), OWN, place, token), lease=LEASE) is fault


@pytest.mark.parametrize(
    ("place", "eligible", "held", "fault"),
    [
        (Placement.READY, True, False, None),
        (Placement.HELD, True, False, None),
        (Placement.IDLE, True, False, Fault.NO_PLACE),
        (Placement.LEASED, True, False, Fault.LEASE_WITHOUT_OWNER),
        (Placement.IDLE, False, False, None),
        (Placement.IDLE, True, True, None),
        (Placement.READY, True, True, Fault.READY_WHILE_HELD),
    ],
)
def test_queued_session_is_checked_against_placement(
    place: Placement, eligible: bool, held: bool, fault: Fault | None
) -> None:
    assert find_queued_fault(place, held=held, eligible=eligible) is fault


@pytest.mark.parametrize(
    ("known", "owned", "held", "eligible", "fault"),
    [
        (True, False, False, True, None),
        (True, False, False, False, Fault.STALE),
        (True, False, True, True, Fault.READY_WHILE_HELD),
        (True, True, False, True, Fault.READY_WHILE_OWNED),
        (False, False, False, False, Fault.FOREIGN),
    ],
)
def test_ready_entry_is_checked_against_sql(
    known: bool, owned: bool, held: bool, eligible: bool, fault: Fault | None
) -> None:
    assert find_ready_fault(known=known, eligible=eligible, held=held, owned=owned) is fault


def test_every_fault_has_description() -> None:
    assert FAULT_DESCRIPTIONS.keys() == set(Fault) > LEADER_ONLY_FAULTS
