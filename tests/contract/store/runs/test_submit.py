"""Test submit durability, ordering, events, limits, idempotency and per-item results."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import OnBusy, ReadyClass, RunClass, RunStatus
from oah.core.model.sessions.session import HoldReason
from oah.errors import Conflict, InvalidRequest, LimitReached, NotFound
from oah.ports.store.protocol import SubmitLimits
from tests.support.clock import Countdown
from tests.support.harnesses.store_driver import LANE, StoreDriver, accepted


def test_an_accepted_run_is_a_committed_row(store_driver: StoreDriver) -> None:
    answer = accepted(
        store_driver.send(
            store_driver.new(
                run_id="r1",
                run_class=RunClass.SUBAGENT,
                timeout=timedelta(seconds=90),
                deadline_at=datetime(2031, 1, 1, tzinfo=UTC),
                max_retries=2,
                parent_run_id=RunId("parent"),
                metadata={"a": [1, {"b": "ü"}]},
            )
        )[0]
    )
    assert (answer.lane, answer.ready_class, answer.due_in, answer.event_number) == (LANE, ReadyClass.SUBAGENT, None, 1)
    other = open_store(store_driver.url)
    assert other.runs.get_run(RunId("r1"), None) == answer.run
    other.close()
    assert answer.run.status is RunStatus.QUEUED
    assert answer.run.metadata == {"a": [1, {"b": "ü"}]}
    assert answer.run.timeout == timedelta(seconds=90)
    assert store_driver.events() == ["run.queued"]
    store_driver.audit()


def test_batch_items_get_consecutive_positions(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    answers = [
        accepted(a)
        for a in store_driver.send(
            store_driver.new("s2"), store_driver.new(), store_driver.new("s2"), store_driver.new()
        )
    ]
    assert [(a.run.session_id, a.run.position, a.event_number) for a in answers] == [
        ("s2", 1, 1),
        ("s1", 1, 1),
        ("s2", 2, 2),
        ("s1", 2, 2),
    ]
    store_driver.audit()


@pytest.mark.parametrize("bad", ["nul \0 here", "lone \ud800 surrogate"])
def test_invalid_text_fails_only_its_item(store_driver: StoreDriver, bad: str) -> None:
    good, refused, other = store_driver.send(
        store_driver.new(run_id="a"), store_driver.new(run_id="b", input=bad), store_driver.new(run_id="c")
    )
    assert isinstance(refused, InvalidRequest)
    assert (accepted(good).run.position, accepted(other).run.position) == (1, 2)
    assert isinstance(store_driver.send(store_driver.new(metadata={"x": bad}))[0], InvalidRequest)
    assert isinstance(store_driver.send(store_driver.new(metadata={bad: 1}))[0], InvalidRequest)
    store_driver.audit()


def test_constraint_violation_fails_only_its_item(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="taken")
    answers = store_driver.send(
        store_driver.new(run_id="a"), store_driver.new(run_id="taken"), store_driver.new(run_id="b")
    )
    assert isinstance(answers[1], Conflict)
    assert [accepted(answers[0]).run.id, accepted(answers[2]).run.id] == ["a", "b"]
    store_driver.audit()


def test_a_session_of_another_workspace_is_not_found(store_driver: StoreDriver) -> None:
    store_driver.store.access.create_workspace(
        WorkspaceId("ws2"), "two", weight=1, max_active_runs=None, max_queued_runs=None
    )
    answers = store_driver.send(store_driver.new(workspace_id="ws2"), store_driver.new("nowhere"))
    assert [type(answer) for answer in answers] == [NotFound, NotFound]


def test_a_delayed_run_is_deferred_with_its_remaining_time(store_driver: StoreDriver) -> None:
    countdown = Countdown(timedelta(minutes=1))
    late, soon, past, none = (
        accepted(answer)
        for answer in store_driver.send(
            store_driver.new(delay=timedelta(minutes=1)),
            store_driver.new(due_at=datetime.now(UTC) + timedelta(hours=1)),
            store_driver.new(due_at=datetime(2020, 1, 1, tzinfo=UTC)),
            store_driver.new(delay=timedelta(0)),
        )
    )
    assert late.run.deferred and late.due_in is not None
    assert countdown.may_have(late.due_in)
    assert soon.run.deferred and soon.due_in is not None and timedelta(minutes=59) < soon.due_in
    assert not past.run.deferred and past.due_in is None
    assert not none.run.deferred and none.due_in is None


def test_a_full_session_refuses_exactly_at_its_limit(store_driver: StoreDriver) -> None:
    limits = SubmitLimits(queued_per_session=3)
    answers = store_driver.send(*(store_driver.new() for _ in range(5)), limits=limits)
    assert [type(answer).__name__ for answer in answers] == ["AcceptedRun"] * 3 + ["LimitReached"] * 2
    refused = answers[4]
    assert isinstance(refused, LimitReached) and refused.code == "queue_full"
    store_driver.start()
    assert isinstance(store_driver.send(store_driver.new(), limits=limits)[0], type(answers[0]))
    assert isinstance(store_driver.send(store_driver.new(), limits=limits)[0], LimitReached)
    store_driver.audit()


def test_a_full_workspace_refuses(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    answers = store_driver.send(
        store_driver.new(), store_driver.new("s2"), store_driver.new(), limits=SubmitLimits(queued_per_workspace=2)
    )
    assert isinstance(answers[2], LimitReached) and answers[2].code == "quota_exceeded"
    store_driver.store.access.update_workspace("default", {"max_queued_runs": 3})
    answers = store_driver.send(store_driver.new(), store_driver.new(), limits=SubmitLimits(queued_per_workspace=1))
    accepted(answers[0])
    assert isinstance(answers[1], LimitReached)
    started = store_driver.start()
    accepted(store_driver.send(store_driver.new())[0])
    store_driver.settle(started)
    assert isinstance(store_driver.send(store_driver.new())[0], LimitReached)
    store_driver.audit()


def test_reject_if_busy(store_driver: StoreDriver) -> None:
    accepted(store_driver.send(store_driver.new(on_busy=OnBusy.REJECT))[0])
    busy = store_driver.send(store_driver.new(on_busy=OnBusy.REJECT))[0]
    assert isinstance(busy, Conflict) and busy.code == "session_busy"
    started = store_driver.start()
    assert isinstance(store_driver.send(store_driver.new(on_busy=OnBusy.REJECT))[0], Conflict)
    store_driver.settle(started)
    both = store_driver.send(store_driver.new(on_busy=OnBusy.REJECT), store_driver.new(on_busy=OnBusy.REJECT))
    accepted(both[0])
    assert isinstance(both[1], Conflict)


def test_the_same_key_with_the_same_body_replays(store_driver: StoreDriver) -> None:
    first = accepted(store_driver.send(store_driver.new(run_id="a", idempotency_key="k", request_hash="h"))[0])
    again = accepted(store_driver.send(store_driver.new(run_id="b", idempotency_key="k", request_hash="h"))[0])
    assert again.replayed and not first.replayed
    assert again.run == first.run
    other = store_driver.send(store_driver.new(run_id="c", idempotency_key="k", request_hash="other"))[0]
    assert isinstance(other, Conflict) and other.code == "idempotency_conflict"
    assert store_driver.events() == ["run.queued"]
    store_driver.audit()


def test_replay_returns_current_run_despite_full_queue(store_driver: StoreDriver) -> None:
    store_driver.send(store_driver.new(run_id="a", idempotency_key="k", request_hash="h"))
    store_driver.settle(store_driver.start())
    store_driver.submit()
    full = SubmitLimits(queued_per_session=1)
    again = accepted(store_driver.send(store_driver.new(idempotency_key="k", request_hash="h"), limits=full)[0])
    assert again.run.status is RunStatus.COMPLETED


def test_idempotency_keys_are_per_workspace(store_driver: StoreDriver) -> None:
    ws2 = WorkspaceId("ws2")
    store_driver.store.access.create_workspace(ws2, "two", weight=1, max_active_runs=None, max_queued_runs=None)
    store_driver.session("s2", workspace=ws2)
    answers = store_driver.send(
        store_driver.new(idempotency_key="k", request_hash="h"),
        store_driver.new("s2", workspace_id=ws2, idempotency_key="k", request_hash="h"),
    )
    assert [accepted(answer).replayed for answer in answers] == [False, False]


def test_a_refused_run_leaves_its_key_free(store_driver: StoreDriver) -> None:
    full = SubmitLimits(queued_per_session=0)
    assert isinstance(
        store_driver.send(store_driver.new(idempotency_key="k", request_hash="h"), limits=full)[0], LimitReached
    )
    assert not accepted(store_driver.send(store_driver.new(idempotency_key="k", request_hash="h"))[0]).replayed


def test_a_key_twice_in_one_batch(store_driver: StoreDriver) -> None:
    def keyed(request_hash: str) -> object:
        return store_driver.new(idempotency_key="k", request_hash=request_hash)

    first, again, other = store_driver.send(keyed("h"), keyed("h"), keyed("x"))  # type: ignore[arg-type]
    assert accepted(again).replayed and accepted(again).run.id == accepted(first).run.id
    assert isinstance(other, Conflict) and other.code == "idempotency_conflict"
    store_driver.audit()


def test_concurrent_submits_with_same_key_create_one_run(store_driver: StoreDriver) -> None:
    """Batches that list sessions in opposite orders must not deadlock."""
    for n in range(8):
        store_driver.session(f"t{n}")
    barrier = threading.Barrier(4)

    def submit(submitter: int) -> list[str]:
        names = [f"t{n}" for n in range(8)]
        if submitter % 2:
            names.reverse()
        barrier.wait()
        batch = [
            store_driver.new(name, f"{name}-{submitter}", idempotency_key=name, request_hash="h") for name in names
        ]
        return sorted(accepted(answer).run.id for answer in store_driver.send(*batch))

    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(submit, range(4)))
    assert all(answer == answers[0] for answer in answers)
    assert sum(len(store_driver.events(f"t{n}")) for n in range(8)) == 8
    store_driver.audit()


def test_closing_session_rejects_submit(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.store.sessions.close_session(SessionId("s1"), None)
    refused = store_driver.send(store_driver.new())[0]
    assert isinstance(refused, Conflict) and refused.code == "session_closed"


def test_an_empty_batch_and_impossible_values(store_driver: StoreDriver) -> None:
    assert store_driver.send() == []
    assert isinstance(store_driver.send(store_driver.new(delay=timedelta(seconds=-1)))[0], InvalidRequest)
    assert isinstance(store_driver.send(store_driver.new(due_at=datetime(2030, 1, 1)))[0], InvalidRequest)
    assert isinstance(store_driver.send(store_driver.new(metadata={"x": float("nan")}))[0], InvalidRequest)


def test_queued_event_counts_runs_ahead(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.send(store_driver.new(), store_driver.new())
    events = store_driver.store.events.list_events(SessionId("s1"), after=0, limit=10)
    assert [(e.data["position"], e.data["queued_before"]) for e in events] == [(1, 0), (2, 1), (3, 2)]


def test_queued_event_includes_wait_reason(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.submit()
    store_driver.submit(delay=timedelta(hours=1))
    store_driver.store.sessions.hold_session(SessionId("s1"), None, HoldReason.PAUSED, until_in=None)
    store_driver.submit()
    events = [
        e for e in store_driver.store.events.list_events(SessionId("s1"), after=0, limit=10) if e.type == "run.queued"
    ]
    codes = [e.data.get("wait_reason", {}).get("code") for e in events]
    assert codes == [None, "behind_run", "delayed", "session_held"]
