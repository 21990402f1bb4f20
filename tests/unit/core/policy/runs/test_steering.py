"""Decide from a transcript which steering texts a model lacks."""

from datetime import UTC, datetime

import pytest

from oah.core.model.runs.steering import LoggedInputs, Steering, SteeringState
from oah.core.policy.runs.steering import add_steering, list_unread

TEXT = "Use @staging.\nNot production!"


def steering(text=TEXT, state=SteeringState.PENDING, name="1"):
    return Steering(id=name, run_id="run", text=text, by="me", at=datetime.now(UTC), state=state)


def turn(*inputs, earlier=(), run_id="run"):
    return LoggedInputs(run_id=run_id, latest=inputs, earlier=earlier)


@pytest.mark.parametrize(
    ("logged", "lacks_pending", "lacks_read"),
    [
        (None, True, False),
        (LoggedInputs(), True, True),
        (turn("Work."), True, True),
        (turn(TEXT), True, True),
        (turn("Work.", TEXT), False, False),
        (turn("Work.", "Use \\@staging.\r\n Not production!"), False, False),
        (turn("Work.", f"Be quick.\n{TEXT}"), False, False),
        (turn("Work.", "Use @staging."), True, True),
        (turn("Work.", f"Do not {TEXT}"), True, True),
        (turn(add_steering("Work.", [steering()], "run")), False, False),
        (turn("Work.", earlier=["Plan.", TEXT]), True, False),
        (turn("Plan.", TEXT, run_id="earlier run"), True, False),
    ],
)
def test_text_counts_only_where_the_transcript_proves_it(logged, lacks_pending, lacks_read):
    assert bool(list_unread([steering()], logged, "run")) == lacks_pending
    assert bool(list_unread([steering(state=SteeringState.READ)], logged, "run")) == lacks_read


@pytest.mark.parametrize("text", ["Stop.", "?"])
def test_repeated_text_needs_an_entry_for_each_time(text):
    first, second = steering(text), steering(text, name="2")
    assert list_unread([first, second], turn("Work.", text, "!"), "run") == [second]
