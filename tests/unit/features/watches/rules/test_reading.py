"""When an item is read again although the forge lists no update of it."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.forges.forge import PullSummary
from oah.core.model.providers.usage import Usage
from oah.features.watches.model import Order, Seen, SessionSummary, Thread, Unfinished
from oah.features.watches.rules import reading
from oah.features.watches.rules.decision import CONFLICT_DELAY
from tests.support.samples.watch_views import BUSY, ISSUE, NOW, RED, SECOND, issue, own

LATER = NOW + timedelta(hours=1)
SUMMARY = PullSummary("h1", "passed", conflicts=False)
PENDING = [replace(RED, state="pending")]
AT_ONCE = timedelta(0)


@pytest.mark.parametrize(
    "duty",
    [
        {"orders": (Order(run_id="r", by="ann"),)},
        {"posting_until": NOW},
        {"refused_since": NOW},
        {"reviewer": "ann"},
        {"ended": "x"},
    ],
)
def test_pending_step_is_a_duty(duty):
    assert reading.has_duties(Thread(ref=ISSUE, **duty))


@pytest.mark.parametrize(
    ("state", "delay"),
    [
        (issue(), None),
        (issue(thread={"run_id": "r"}), reading.WORKING_DELAY),
        (own(now=NOW + timedelta(minutes=10) - SECOND), AT_ONCE),
        (own(now=NOW + timedelta(minutes=10), checks=[RED]), None),
        (own(now=NOW + timedelta(hours=2) - SECOND, checks=PENDING), AT_ONCE),
        (own(now=NOW + timedelta(hours=2), checks=PENDING), None),
        (own(now=LATER, thread={"conflict": ("h1", LATER - CONFLICT_DELAY + SECOND)}), AT_ONCE),
        (own(now=LATER, thread={"conflict": ("h1", LATER - CONFLICT_DELAY)}), None),
    ],
)
def test_pull_request_is_read_at_each_poll_while_checks_or_conflicts_are_likely_to_change(state, delay):
    assert reading.find_next_delay(state) == delay


@pytest.mark.parametrize(
    ("conflict", "changes", "differs"),
    [
        (None, {}, False),
        (None, {"head": "h2"}, True),
        (None, {"checks": "failed"}, True),
        (None, {"conflicts": True}, True),
        (None, {"conflicts": None}, False),
        (("h1", NOW), {}, True),
        (("h1", NOW), {"conflicts": True}, False),
    ],
)
def test_survey_causes_a_read_only_if_the_summary_has_changed(conflict, changes, differs):
    state = own(now=LATER, thread={"conflict": conflict})
    thread = replace(state.thread, seen=reading.record_read(state, "local", SUMMARY))
    assert reading.differs(thread, replace(SUMMARY, **changes)) == differs
    assert reading.differs(thread, None) and reading.differs(state.thread, SUMMARY)


@pytest.mark.parametrize(("now", "summary"), [(NOW, SUMMARY), (LATER, None)])
def test_read_covers_no_summary_while_more_changes_are_expected(now, summary):
    assert reading.record_read(own(now=now), "local", summary) == Seen("local", "h1", "main", None)


def test_local_state_ignores_what_changes_all_the_time():
    waiting = replace(BUSY, wait="12 active")
    later = replace(BUSY, wait="7 active", usage=Usage(cost_usd=1), superseded=frozenset({"h0"}))
    linked = Thread(ref=ISSUE)
    assert reading.digest_local_state(waiting, linked) == reading.digest_local_state(later, replace(linked, version=9))


def test_local_state_changes_with_the_session_and_the_linked_thread():
    marks = [SessionSummary("open", number, is_busy=False) for number in (1, 2)]
    sessions = [None, *marks, BUSY, replace(BUSY, wait="paused"), replace(BUSY, wait="full")]
    changes = [{}, {"session_id": "s"}, {"ended": "x"}, {"stopped_at": NOW}, {"lifted_stop": NOW}]
    linked = [None, *(Thread(ref=ISSUE, **each) for each in (*changes, {"unfinished": Unfinished((), "failed")}))]
    digests = {reading.digest_local_state(session, thread) for session in sessions for thread in linked}
    assert len(digests) == len(sessions) * len(linked)
