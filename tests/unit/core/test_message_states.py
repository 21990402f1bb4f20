"""Tests for invariants of the state transition tables."""

import re
from enum import StrEnum

import pytest

from oah.core.message_states import MESSAGE, StateMachine
from oah.core.model.messaging.message import MessageState
from oah.errors import Broken

TABLES = [MESSAGE]


def _reachable(table: StateMachine) -> set[StrEnum]:
    seen, edge = {table.first}, {table.first}
    while edge:
        edge = {target for source in edge for target in table.targets(source)} - seen
        seen |= edge
    return seen


@pytest.mark.parametrize("table", TABLES, ids=lambda each: each.name)
def test_every_state_can_be_reached(table: StateMachine) -> None:
    assert _reachable(table) == set(type(table.first))


@pytest.mark.parametrize("table", TABLES, ids=lambda each: each.name)
def test_no_self_or_duplicate_transitions(table: StateMachine) -> None:
    arrows = [(step.by, step.source, step.target) for step in table.steps]
    assert len(set(arrows)) == len(arrows)
    assert all(step.source is not step.target for step in table.steps)


def test_invalid_transition_raises() -> None:
    MESSAGE.require(MessageState.QUEUED, MessageState.DELIVERED)
    with pytest.raises(Broken, match="message cannot go from acked to delivered"):
        MESSAGE.require(MessageState.ACKED, MessageState.DELIVERED)


@pytest.mark.parametrize("table", TABLES, ids=lambda each: each.name)
def test_diagram_shows_every_transition(table: StateMachine) -> None:
    text = table.mermaid()
    drawn = set(re.findall(r"^    (\w+) --> (\w+): ", text, re.MULTILINE))
    assert drawn == {(str(step.source), str(step.target)) for step in table.steps}
    assert f"[*] --> {table.first}" in text
