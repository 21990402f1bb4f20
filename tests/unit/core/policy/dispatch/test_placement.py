"""Tests for deriving a session's Redis placement from SQL."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.runs.run import ReadyClass
from oah.core.model.sessions.session import HoldReason, Placement
from oah.core.policy.dispatch.placement import InPlace, PutHeld, PutLeased, PutReady, Rules, View, evaluate_placement

LEASE = timedelta(seconds=6)
RULES = Rules(LEASE)
INTERACTIVE, PAUSED = ReadyClass.INTERACTIVE, (HoldReason.PAUSED,)
SECOND = timedelta(seconds=1)

views = st.builds(
    View,
    eligible=st.none() | st.sampled_from(ReadyClass),
    holds=st.lists(st.sampled_from(HoldReason), unique=True).map(tuple),
    mark_age=st.none() | st.floats(0, 60).map(lambda each: timedelta(seconds=each)),
    place=st.sampled_from(Placement),
)


@pytest.mark.parametrize(
    ("view", "expected"),
    [
        (View(INTERACTIVE, (), None, Placement.IDLE), PutReady(INTERACTIVE)),
        (View(INTERACTIVE, (), None, Placement.HELD), PutReady(INTERACTIVE)),
        (View(INTERACTIVE, (), None, Placement.READY), InPlace()),
        (View(INTERACTIVE, (), None, Placement.LEASED), InPlace()),
        (View(INTERACTIVE, PAUSED, None, Placement.READY), PutHeld()),
        (View(None, PAUSED, None, Placement.IDLE), PutHeld()),
        (View(INTERACTIVE, PAUSED, None, Placement.HELD), InPlace()),
        (View(INTERACTIVE, (), SECOND, Placement.READY), PutLeased(LEASE - SECOND)),
        (View(INTERACTIVE, PAUSED, SECOND, Placement.IDLE), PutLeased(LEASE - SECOND)),
        (View(INTERACTIVE, (), SECOND, Placement.PARKED), InPlace()),
        (View(INTERACTIVE, (), LEASE, Placement.IDLE), InPlace()),
        (View(None, (), None, Placement.IDLE), InPlace()),
    ],
)
def test_placement_follows_sql_state(view: View, expected: object) -> None:
    assert evaluate_placement(view, RULES) == expected


@given(views)
def test_no_owned_session_is_made_ready(view: View) -> None:
    if view.mark_age is not None or view.place in (Placement.LEASED, Placement.PARKED):
        assert not isinstance(evaluate_placement(view, RULES), PutReady | PutHeld)


@given(views)
def test_placement_is_idempotent(view: View) -> None:
    where = {PutReady: Placement.READY, PutHeld: Placement.HELD, PutLeased: Placement.LEASED}
    decision = evaluate_placement(view, RULES)
    if not isinstance(decision, InPlace):
        after = View(view.eligible, view.holds, view.mark_age, where[type(decision)])
        assert evaluate_placement(after, RULES) == InPlace()
