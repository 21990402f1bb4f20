"""What `/oah stop` cancels, and what `/oah retry` repeats."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.features.watches.model import Order, SessionFacts, Thread, Unfinished
from oah.features.watches.rules import steering, texts
from oah.features.watches.rules.view import Execute
from tests.support.samples.watch_views import NOW, PULL, SECOND, commands, view

LIVE = {"session_id": "s"}


def list_open(state, action):
    return [each.comment.id for each in replace(state, thread=action.thread).requests]


@pytest.mark.parametrize(
    ("written", "still_open", "to_retry"),
    [
        (["stop"], [], []),
        (["fix a", "stop"], [], [1]),
        (["stop", "fix a"], [2], []),
        (["fix a", "stop", "fix b"], [3], [1]),
        (["stop", "fix a", "stop", "fix b"], [4], [2]),
        (["yes", "stop"], [], []),
    ],
)
def test_stop_cancels_only_the_requests_before_it(written, still_open, to_retry):
    comments = commands(*written)
    state = view(comments=comments)
    action = steering.stop(state)
    assert list_open(state, action) == still_open
    causes = tuple(comments[number - 1].key for number in to_retry)
    assert action.thread.unfinished == (Unfinished(causes, "stopped") if causes else None)


def test_without_a_stop_nothing_is_cancelled():
    assert steering.stop(view(comments=commands("fix a"))) is None


@pytest.mark.parametrize(
    ("thread", "reviews", "cancelled"),
    [(LIVE, (), ["work"]), (LIVE, ("review",), ["work", "review"]), ({}, ("review",), ["review"]), ({}, (), [])],
)
def test_stop_orders_a_cancel_of_the_threads_own_runs(thread, reviews, cancelled):
    sessions = {"session": SessionFacts(open_runs=("work",)), "reviewer": SessionFacts(open_runs=reviews)}
    stopped = steering.stop(view(comments=commands("stop"), thread=thread, **sessions)).thread
    assert stopped.orders == tuple(Order(run_id=each, by="ann") for each in cancelled)
    assert [each.text for each in stopped.outbox] == [texts.STOPPED if cancelled else texts.NOTHING_TO_STOP]


@pytest.mark.parametrize(
    ("earlier", "stopped_at"), [(None, NOW), (NOW - SECOND, NOW), (NOW, NOW + timedelta(microseconds=1))]
)
def test_each_stop_has_a_later_time_than_the_last(earlier, stopped_at):
    assert (
        steering.stop(view(comments=commands("stop"), thread={"stopped_at": earlier})).thread.stopped_at == stopped_at
    )


def test_oldest_order_is_executed_first():
    first, second = Order(run_id="1", by="ann"), Order(run_id="2", by="ann")
    state = view(thread={"orders": (first, second)})
    assert steering.execute_order(state) == Execute(first, replace(state.thread, orders=(second,)))
    assert steering.execute_order(view()) is None


def test_stop_on_the_sibling_cancels_the_requests_up_to_its_time():
    sibling = Thread(ref=PULL, stopped_at=NOW + SECOND, **LIVE)
    state = view(comments=commands("fix a", "fix b", "fix c"), thread=LIVE, linked=sibling)
    action = steering.follow_stop(state)
    assert (list_open(state, action), action.thread.stopped_at) == ([3], sibling.stopped_at)


@pytest.mark.parametrize(
    ("thread", "sibling"),
    [
        (LIVE | {"stopped_at": NOW}, LIVE | {"stopped_at": NOW}),
        (LIVE, LIVE),
        (LIVE, {"session_id": "other", "stopped_at": NOW}),
        (LIVE | {"ended": "closed"}, LIVE | {"stopped_at": NOW}),
    ],
)
def test_known_or_foreign_stop_is_not_followed(thread, sibling):
    assert steering.follow_stop(view(thread=thread, linked=Thread(ref=PULL, **sibling))) is None


@pytest.mark.parametrize(
    ("written", "state", "run_id", "repeats"),
    [
        (["retry"], "failed", None, True),
        (["retry"], "running", "run", False),
        (["fix a"], "failed", None, False),
        (["fix a"], "undelivered", None, True),
        (["review"], "undelivered", None, False),
        ([], "undelivered", None, False),
    ],
)
def test_retry_or_a_request_after_an_undelivered_run_repeats_its_causes(written, state, run_id, repeats):
    thread = {"handled": ("done", "cause"), "unfinished": Unfinished(("cause",), state), "run_id": run_id}
    action = steering.repeat(view(comments=commands(*written), thread=thread))
    assert (action and (action.thread.handled, action.thread.unfinished)) == ((("done",), None) if repeats else None)


def test_stop_keeps_the_running_request_for_a_retry():
    state = view(comments=commands("fix a", "stop"), thread={"unfinished": Unfinished(("cause",), "running")})
    thread = steering.stop(state).thread
    assert thread.unfinished == Unfinished(("cause", "comment:1"), "stopped")
    assert [each.key.partition("-")[0] for each in thread.outbox] == ["stopped"]


def test_stop_on_the_sibling_leaves_the_threads_own_stop_to_be_answered():
    state = view(comments=commands("stop"), thread=LIVE, linked=Thread(ref=PULL, stopped_at=NOW, **LIVE))
    assert list_open(state, steering.follow_stop(state)) == [1]
