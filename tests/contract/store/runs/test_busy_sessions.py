"""Test the `on_busy` policies: enqueue, reject, interrupt, rollback and steer."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from oah.core.model.ids import RunId, SessionId, WorkerId
from oah.core.model.runs.run import OnBusy, Outcome, RunStatus, StopReason
from oah.errors import Conflict, LimitReached, NotFound
from oah.ports.store.fleet.commands import CommandKind, InputDelivery
from oah.ports.store.protocol import AcceptedRun, Settlement, SubmitLimits
from tests.support.harnesses.store_driver import StoreDriver, accepted, fence_of

S1 = SessionId("s1")
STOPPING = (OnBusy.INTERRUPT, OnBusy.ROLLBACK)


def order(store_driver: StoreDriver) -> list[str]:
    """Return the IDs of active and queued runs in execution order."""
    return [run.id for run in store_driver.store.runs.list_session_queue(S1, limit=100)]


@pytest.mark.parametrize("on_busy", STOPPING)
def test_interrupt_stops_active_run_and_goes_next(store_driver: StoreDriver, on_busy: OnBusy) -> None:
    for run_id in ("a", "b", "c"):
        store_driver.submit(run_id=run_id)
    start = store_driver.start(worker="w.9")
    answer = accepted(store_driver.send(store_driver.new(run_id="x", on_busy=on_busy, by="somebody"))[0])
    assert answer.stopped is not None
    assert (answer.stopped.run_id, answer.stopped.worker_id) == ("a", "w.9")
    assert order(store_driver) == ["a", "x", "b", "c"]
    stopped = store_driver.run("a")
    assert (stopped.status, stopped.stop_reason, stopped.cancel_requested_by, stopped.voided) == (
        RunStatus.RUNNING,
        StopReason(on_busy.value),
        "somebody",
        on_busy is OnBusy.ROLLBACK,
    )
    store_driver.settle(start, RunStatus.CANCELLED, output="half")
    assert store_driver.run("a").result == (None if on_busy is OnBusy.ROLLBACK else "half")
    assert [store_driver.start().run.id for _ in range(1)] == ["x"]
    store_driver.audit()


def test_latest_interrupt_runs_first(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    for run_id in ("b", "x", "y"):
        store_driver.submit(run_id=run_id, on_busy=OnBusy.ENQUEUE if run_id == "b" else OnBusy.INTERRUPT)
    assert order(store_driver) == ["a", "y", "x", "b"]
    assert len({run.position for run in store_driver.store.runs.list_session_queue(S1, limit=9)}) == 4
    store_driver.audit()


@pytest.mark.parametrize("on_busy", STOPPING)
def test_interrupt_goes_first_without_active_run(store_driver: StoreDriver, on_busy: OnBusy) -> None:
    store_driver.submit(run_id="a")
    answer = accepted(store_driver.send(store_driver.new(run_id="x", on_busy=on_busy))[0])
    assert answer.stopped is None and order(store_driver) == ["x", "a"]
    assert store_driver.run("a").cancel_requested_at is None
    store_driver.audit()


def test_batch_with_mixed_policies_is_ordered(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    batch = [
        store_driver.new(run_id="b"),
        store_driver.new(run_id="x", on_busy=OnBusy.ROLLBACK),
        store_driver.new(run_id="c"),
        store_driver.new(run_id="y", on_busy=OnBusy.INTERRUPT),
    ]
    assert all(isinstance(each, AcceptedRun) for each in store_driver.send(*batch))
    assert order(store_driver) == ["a", "y", "x", "b", "c"]
    assert store_driver.events().count("run.voided") == 1
    store_driver.audit()


def test_rollback_voids_run_with_pending_cancel(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="first")
    store_driver.submit(run_id="x", on_busy=OnBusy.ROLLBACK, by="second")
    run = store_driver.run("a")
    assert (run.stop_reason, run.cancel_requested_by, run.voided) == (StopReason.CANCEL, "first", True)
    after = store_driver.settle(start, RunStatus.COMPLETED, keep=True, output="too late")
    assert after.voided and store_driver.run("a").result is None
    store_driver.store.attempts.drop_owner(WorkerId("w.1"), [(S1, fence_of(start).token)])
    store_driver.audit()


def test_settle_outcome_reports_rollback(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    store_driver.submit(run_id="x", on_busy=OnBusy.ROLLBACK)
    settlement = Settlement(fence_of(start), Outcome(RunStatus.CANCELLED), keep_owner=True)
    store_driver.store.attempts.settle([settlement])
    assert store_driver.store.attempts.resolve_in_doubt_settle([settlement])[0].voided


@pytest.mark.parametrize("on_busy", STOPPING)
def test_rejected_submit_does_not_stop_active_run(store_driver: StoreDriver, on_busy: OnBusy) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.submit(run_id="b")
    refused = store_driver.send(
        store_driver.new(run_id="x", on_busy=on_busy), limits=SubmitLimits(queued_per_session=1)
    )[0]
    assert isinstance(refused, LimitReached)
    run = store_driver.run("a")
    assert run.cancel_requested_at is None and not run.voided
    store_driver.audit()


def test_reject_counts_any_unfinished_run(store_driver: StoreDriver) -> None:
    def refused() -> bool:
        answer = store_driver.send(store_driver.new(on_busy=OnBusy.REJECT))[0]
        assert isinstance(answer, AcceptedRun) or (isinstance(answer, Conflict) and answer.code == "session_busy")
        return not isinstance(answer, AcceptedRun)

    assert not refused() and refused()
    start = store_driver.start()
    assert refused()
    store_driver.behind.query("UPDATE runs SET status = 'waiting_tool' WHERE status = 'running'")
    assert refused()
    store_driver.behind.query("UPDATE runs SET status = 'running' WHERE status = 'waiting_tool'")
    store_driver.settle(start)
    store_driver.submit(run_id="later", delay=timedelta(hours=1))
    assert refused()
    store_driver.audit()


def test_concurrent_reject_submits_accept_one(store_driver: StoreDriver) -> None:
    with ThreadPoolExecutor(8) as pool:
        news = [store_driver.new(on_busy=OnBusy.REJECT) for _ in range(16)]
        answers = list(pool.map(lambda new: store_driver.send(new)[0], news))
    assert sum(isinstance(each, AcceptedRun) for each in answers) == 1
    store_driver.audit()


def test_concurrent_interrupts_and_settle_lose_no_run(store_driver: StoreDriver) -> None:
    """A stop request is recorded only if the run was still active."""
    for n in range(12):
        store_driver.submit(run_id=f"a{n}")
        start = store_driver.start()
        with ThreadPoolExecutor(3) as pool:
            end = pool.submit(store_driver.settle, start, RunStatus.COMPLETED)
            news = [store_driver.new(run_id=f"{name}{n}", on_busy=OnBusy.INTERRUPT) for name in "xy"]
            answers = [accepted(future.result()[0]) for future in [pool.submit(store_driver.send, new) for new in news]]
            assert end.result().applied
        marked = store_driver.run(f"a{n}").cancel_requested_at is not None
        assert marked == any(answer.stopped is not None for answer in answers)
        assert {answer.stopped.run_id for answer in answers if answer.stopped} <= {f"a{n}"}
        assert set(order(store_driver)) == {f"x{n}", f"y{n}"}
        for _ in range(2):
            store_driver.settle(store_driver.start())
    store_driver.audit()


def test_steer_creates_worker_command(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start(worker="w.9")
    limits = SubmitLimits(queued_per_session=0)
    answer = accepted(
        store_driver.send(store_driver.new(run_id="x", on_busy=OnBusy.STEER, by="me", input="hello"), limits=limits)[0]
    )
    assert (answer.run.id, answer.steer) == ("a", "x") and order(store_driver) == ["a"]
    spoken = store_driver.store.commands.get_command_status(RunId("x"))
    assert spoken is not None and (spoken.run_id, spoken.taken, spoken.answer) == ("a", False, None)
    (command,) = store_driver.store.commands.take_commands(WorkerId("w.9"))
    assert (command.kind, command.by, command.run_id, command.attempt, command.data) == (
        CommandKind.STEER,
        "me",
        "a",
        start.run.attempt,
        {"text": "hello"},
    )
    assert not store_driver.store.commands.withdraw_command(command.id)
    number = store_driver.store.commands.complete_command(command.id, InputDelivery.DELIVERED)
    assert number > 0 and store_driver.store.commands.complete_command(command.id, InputDelivery.MISSED) == 0
    spoken = store_driver.store.commands.get_command_status(RunId("x"))
    assert spoken is not None and spoken.answer is InputDelivery.DELIVERED
    event = store_driver.store.events.list_events(S1, after=number - 1, limit=1)[0]
    assert (event.type, event.run_id) == ("run.steered", "a")
    assert event.data == {"delivery": "delivered", "by": "me", "request_id": "x"}
    store_driver.audit()


def test_steer_enqueues_when_idle_or_stopping(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", on_busy=OnBusy.STEER)
    store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="x")
    answer = accepted(store_driver.send(store_driver.new(run_id="b", on_busy=OnBusy.STEER))[0])
    assert answer.steer is None and order(store_driver) == ["a", "b"]
    store_driver.audit()


def test_steer_of_waiting_run_is_rejected(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.behind.query("UPDATE runs SET status = 'waiting_tool' WHERE status = 'running'")
    answer = store_driver.send(
        store_driver.new(run_id="x", on_busy=OnBusy.STEER, idempotency_key="k", request_hash="h")
    )[0]
    assert isinstance(answer, Conflict) and answer.code == "run_waiting"
    store_driver.behind.query("UPDATE runs SET status = 'running' WHERE status = 'waiting_tool'")
    again = accepted(
        store_driver.send(store_driver.new(run_id="y", on_busy=OnBusy.STEER, idempotency_key="k", request_hash="h"))[0]
    )
    assert (again.steer, again.replayed) == ("y", False), "the key was not used up"


def test_steer_is_idempotent(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()

    def say(run_id: str, text: str = "hello") -> object:
        more = {"idempotency_key": "k", "request_hash": text, "input": text, "on_busy": OnBusy.STEER}
        return store_driver.send(store_driver.new(run_id=run_id, **more))[0]

    first, again = say("x"), say("y")
    assert isinstance(first, AcceptedRun) and isinstance(again, AcceptedRun)
    assert (first.replayed, again.replayed, again.steer, again.run.id) == (False, True, "x", "a")
    other = say("z", "another")
    assert isinstance(other, Conflict) and other.code == "idempotency_conflict"
    assert len(store_driver.store.commands.take_commands(WorkerId("w.1"))) == 1
    store_driver.audit()


def test_pending_command_can_be_withdrawn(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.send(store_driver.new(run_id="x", on_busy=OnBusy.STEER))
    spoken = store_driver.store.commands.get_command_status(RunId("x"))
    assert spoken is not None and store_driver.store.commands.withdraw_command(spoken.command_id)
    assert store_driver.store.commands.take_commands(WorkerId("w.1")) == []
    assert store_driver.store.commands.get_command_status(RunId("nothing")) is None


def test_commands_are_routed_to_owner(store_driver: StoreDriver) -> None:
    assert store_driver.store.commands.send_session_command(S1, CommandKind.CLOSE, by="me") is None
    store_driver.submit(run_id="a")
    start = store_driver.start(worker="w.9")
    assert store_driver.store.commands.send_session_command(S1, CommandKind.CLOSE, by="me") == "w.9"
    store_driver.store.commands.send_run_command(
        WorkerId("w.9"), CommandKind.KILL, RunId("a"), 1, by="me", data={"after_ms": 0}
    )
    closes, kills = store_driver.store.commands.take_commands(WorkerId("w.9"))
    assert (closes.kind, closes.run_id, closes.data) == (CommandKind.CLOSE, None, {"session_id": "s1"})
    assert (kills.kind, kills.run_id, kills.attempt, kills.data) == (CommandKind.KILL, "a", 1, {"after_ms": 0})
    store_driver.settle(start)
    with pytest.raises(NotFound):
        store_driver.store.commands.complete_command(closes.id, InputDelivery.DELIVERED)
