"""Tests for deriving a session's Redis placement from SQL."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.runs.run import ReadyClass
from oah.core.model.sessions.session import HoldReason, Placement
from oah.core.policy.dispatch.placement import (
    InPlace,
    PlacementRules,
    PlacementView,
    PutHeld,
    PutLeased,
    PutReady,
    evaluate_placement,
)

LEASE = timedelta(seconds=6)
RULES = PlacementRules(LEASE)
INTERACTIVE, PAUSED = ReadyClass.INTERACTIVE, (HoldReason.PAUSED,)
SECOND = timedelta(seconds=1)

views = st.builds(
    PlacementView,
    eligible=st.none() | st.sampled_from(ReadyClass),
    holds=st.lists(st.sampled_from(HoldReason), unique=True).map(tuple),
    mark_age=st.none() | st.floats(0, 60).map(lambda each: timedelta(seconds=each)),
    place=st.sampled_from(Placement),
)


@pytest.mark.parametrize(
    ("view", "expected"),
    [
        (PlacementView(INTERACTIVE, (), None, Placement.IDLE), PutReady(INTERACTIVE)),
        (PlacementView(INTERACTIVE, (), None, Placement.HELD), PutReady(INTERACTIVE)),
        (PlacementView(INTERACTIVE, (), None, Placement.READY), InPlace()),
        (PlacementView(INTERACTIVE, (), None, Placement.LEASED), InPlace()),
        (PlacementView(INTERACTIVE, PAUSED, None, Placement.READY), PutHeld()),
        (PlacementView(None, PAUSED, None, Placement.IDLE), PutHeld()),
        (PlacementView(INTERACTIVE, PAUSED, None, Placement.HELD), InPlace()),
        (PlacementView(INTERACTIVE, (), SECOND, Placement.READY), PutLeased(LEASE - SECOND)),
        (PlacementView(INTERACTIVE, PAUSED, SECOND, Placement.IDLE), PutLeased(LEASE - SECOND)),
        (PlacementView(INTERACTIVE, (), SECOND, Placement.PARKED), InPlace()),
        (PlacementView(INTERACTIVE, (), LEASE, Placement.IDLE), InPlace()),
        (PlacementView(None, (), None, Placement.IDLE), InPlace()),
    ],
)
def test_placement_follows_sql_state(view: PlacementView, expected: object) -> None:
    assert evaluate_placement(view, RULES) == expected


@given(views)
def test_no_owned_session_is_made_ready(view: PlacementView) -> None:
    if view.mark_age is not None or view.place in (Placement.LEASED, Placement.PARKED):
        assert not isinstance(evaluate_placement(view, RULES), PutReady | PutHeld)


@given(views)
def test_placement_is_idempotent(view: PlacementView) -> None:
    where = {PutReady: Placement.READY, PutHeld: Placement.HELD, PutLeased: Placement.LEASED}
    decision = evaluate_placement(view, RULES)
    if not isinstance(decision, InPlace):
        after = PlacementView(view.eligible, view.holds, view.mark_age, where[type(decision)])
        assert evaluate_placement(after, RULES) == InPlace()
