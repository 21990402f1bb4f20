"""Which branch an issue's session starts from, and what a later `/oah base` does."""

from dataclasses import replace

import pytest

from oah.features.watches.model import REBASED
from oah.features.watches.rules import base_branch, texts
from tests.support.samples.watch_views import BUSY, IDLE, commands, issue, own, record, view

ON_MAIN = replace(IDLE, base="main")
PUBLISHED = replace(ON_MAIN, pull_request_url="https://a.test/pulls/2")


@pytest.mark.parametrize(
    ("written", "recorded", "field", "base"),
    [
        (["base one", "base `two`.", "go"], "recorded", "field", "two"),
        (["base the design on this"], "recorded", "field", "recorded"),
        (["go"], None, "field", "field"),
        (["go"], None, "", None),
    ],
)
def test_last_command_wins_over_the_issues_branch_field(written, recorded, field, base):
    state = view(comments=commands(*written), thread={"base": recorded}, item={"base": field})
    assert base_branch.choose(state, state.requests) == base


def test_another_base_ends_the_idle_session_and_leaves_the_request_for_the_next():
    state = issue(commands("base next"), session=ON_MAIN)
    action = base_branch.change(state)
    [note] = action.thread.outbox
    assert action == record(state, ended=REBASED, outbox=(note,))
    assert "`next`" in note.text and "oah session diff s`" in note.text
    [other] = base_branch.change(issue(commands("base next"), {"session_id": "other"})).thread.outbox
    assert note.key != other.key


@pytest.mark.parametrize(
    "state",
    [
        issue(commands("base next"), {"run_id": "r"}),
        issue(commands("base next"), session=BUSY),
        issue(commands("base next"), {"created": False}),
        issue(commands("base next"), {"ended": "x"}, session=PUBLISHED),
        issue(commands("base main"), session=ON_MAIN),
        issue(commands("go"), session=ON_MAIN),
        issue(item={"base": "next"}),
        issue(commands("base main", "go"), session=PUBLISHED, item={"base": "next"}),
        own(commands("base main")),
    ],
)
def test_session_stays_while_it_works_or_the_base_is_the_same(state):
    assert base_branch.change(state) is None


@pytest.mark.parametrize(
    "state",
    [
        own(commands("base next", "go")),
        issue(commands("base next", "go"), session=PUBLISHED),
        view(comments=commands("base next", "go"), has_open_pull_request=True),
    ],
)
def test_pull_request_overrides_a_requested_base(state):
    thread = base_branch.change(state).thread
    assert (thread.handled, [each.text for each in thread.outbox]) == (("comment:1",), [texts.BASE_OF_PULL_REQUEST])
