"""Test busy-session policies, steering and cancellation over HTTP."""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta

import pytest

from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.run import StopReason
from oah.core.policy.access.allowance import HeldRequest
from oah.errors import Conflict, InvalidRequest, PayloadTooLarge
from oah.ports.store.fleet.commands import CommandKind, InputDelivery
from oah.services.runs import steer
from oah.services.runs.cancel import CancelChildren
from tests.support.harnesses.api import EPOCH, WORKER, Deployment, fill_allowance

pytestmark = pytest.mark.expensive


@contextmanager
def answering(api: Deployment, how: Callable[[], InputDelivery]) -> Iterator[list[str]]:
    """Simulate a worker that answers commands with `how()`. Yield the received texts."""
    notifications: list[str] = []
    stop = threading.Event()

    def serve() -> None:
        while not stop.wait(0.02):
            for command in api.store.commands.take_commands(WORKER):
                notifications.append(command.data["text"])
                number = api.store.commands.complete_command(command.id, how())
                api.broker.publish_event_hints([(api.store.runs.get_run(command.run_id, None).session_id, number)])

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield notifications
    finally:
        stop.set()
        thread.join()


def session(api: Deployment) -> str:
    return str(api.client().create_session("shell")["id"])


def test_interrupt_queues_first_and_notifies_owner(apis: Deployment) -> None:
    client, of = apis.client(), session(apis)
    first = client.submit(of, "one")["id"]
    apis.start(of)
    waiting = client.submit(of, "two")["id"]
    apis.broker.calls.clear()
    new = client.submit(of, "now", on_busy="interrupt")
    assert [run["id"] for run in client.session_queue(of)] == [first, new["id"], waiting]
    assert "notify_workers" in apis.broker.calls
    stopped = client.run(first)
    assert (stopped["status"], stopped["stop_reason"]) == ("running", "interrupt")
    assert stopped["cancel_requested_by"]
    with pytest.raises(Conflict) as refused:
        client.submit(of, "three", on_busy="reject")
    assert refused.value.code == "session_busy"


def test_rollback_voids_run_and_cancels_children(apis: Deployment) -> None:
    client, of, other = apis.client(), session(apis), session(apis)
    parent = client.submit(of, "one")["id"]
    started = apis.start(of)
    child = client.submit(other, "child", parent_run_id=parent)["id"]
    client.submit(of, "again", on_busy="rollback")
    apis.settle(started, output="half done")
    assert client.run(parent)["voided"] and client.result(parent)["output"] is None
    gone = client.run(child)
    assert (gone["status"], gone["stop_reason"]) == ("cancelled", "parent")
    assert "run.voided" in [event.type for event in apis.store.events.list_events(SessionId(of), after=0, limit=99)]


def test_cancel_cascades_and_leader_cancels_missed_children(apis: Deployment) -> None:
    client = apis.client()
    of, other = session(apis), session(apis)
    top = client.submit(of, "top")["id"]
    middle = client.submit(other, "middle", parent_run_id=top)["id"]
    started = apis.start(other)
    leaf = client.submit(of, "leaf", parent_run_id=middle)["id"]
    assert client.cancel(top)["result"] == "removed"
    runs = {run_id: client.run(run_id) for run_id in (top, middle, leaf)}
    assert {name: run["stop_reason"] for name, run in runs.items()} == {top: "cancel", middle: "parent", leaf: "parent"}
    assert (runs[middle]["status"], runs[leaf]["status"]) == ("running", "cancelled")
    apis.settle(started)
    # Simulate a crash after the parent is cancelled but before its children are.
    top = client.submit(of, "top again")["id"]
    left = [client.submit(other, "left", parent_run_id=top)["id"] for _ in range(3)]
    apis.store.runs.cancel(RunId(top), None, by="me", reason=StopReason.CANCEL)
    assert CancelChildren(apis.store, apis.broker)(EPOCH) == 3
    assert {client.run(run_id)["status"] for run_id in left} == {"cancelled"}
    assert CancelChildren(apis.store, apis.broker)(EPOCH) == 0


def test_cancel_is_idempotent(apis: Deployment) -> None:
    client, of = apis.client(), session(apis)
    run = client.submit(of, "x")["id"]
    started = apis.start(of)
    assert [client.cancel(run)["result"] for _ in range(2)] == ["signalled", "signalled"]
    apis.settle(started)
    assert client.cancel(run)["result"] == "too_late"


@pytest.mark.journey
def test_cancel_grace_sets_kill_delay(apis: Deployment) -> None:
    client, of = apis.client(), session(apis)
    run = client.submit(of, "x")["id"]
    started = apis.start(of)
    client.cancel(run, grace=timedelta(seconds=1.5))
    client.cancel(run, force=True)
    commands = apis.store.commands.take_commands(WORKER)
    assert [(each.kind, each.run_id, each.attempt, each.data) for each in commands] == [
        (CommandKind.KILL, run, started.run.attempt, {"after_ms": 1500}),
        (CommandKind.KILL, run, started.run.attempt, {"after_ms": 0}),
    ]
    with apis.http() as http:
        assert http.post(f"/v1/runs/{run}/cancel", json={"grace_seconds": -1}).status_code == 422


@pytest.mark.parametrize("delivery", [InputDelivery.DELIVERED, InputDelivery.UNVERIFIED])
def test_steer_returns_delivery_status(apis: Deployment, delivery: InputDelivery) -> None:
    client, of = apis.client(), session(apis)
    run = client.submit(of, "x")["id"]
    apis.start(of)
    with answering(apis, lambda: delivery) as notifications:
        answer = client.steer(of, "and now?", idempotency_key="k")
        again = client.steer(of, "and now?", idempotency_key="k")
    assert (answer["run_id"], answer["id"], answer["delivery"]) == (run, run, delivery.value)
    assert (again["delivery"], again["replayed"], notifications) == (delivery.value, True, ["and now?"])
    assert [run["id"] for run in client.session_queue(of)] == [run]
    with pytest.raises(Conflict) as refused:
        client.steer(of, "something else", idempotency_key="k")
    assert refused.value.code == "idempotency_conflict"


def test_unsupported_steer_is_a_conflict(apis: Deployment) -> None:
    client, of = apis.client(), session(apis)
    client.submit(of, "x")
    apis.start(of)
    with answering(apis, lambda: InputDelivery.UNSUPPORTED), pytest.raises(Conflict) as refused:
        client.steer(of, "hello")
    assert refused.value.code == "steer_unsupported"


def test_missed_steer_queues_one_run(apis: Deployment) -> None:
    client, of = apis.client(), session(apis)
    live = client.submit(of, "x")["id"]
    apis.start(of)
    with answering(apis, lambda: InputDelivery.MISSED):
        answer = client.steer(of, "late", idempotency_key="k")
        again = client.steer(of, "late", idempotency_key="k")
    assert answer["delivery"] == again["delivery"] == "queued" and answer["id"] == again["id"] != live
    assert [run["id"] for run in client.session_queue(of)] == [live, answer["id"]]


def test_missed_steer_reports_that_its_session_has_closed(apis):
    def close_and_miss():
        client.close_session(of, cancel=True)
        return InputDelivery.MISSED

    client, of = apis.client(), session(apis)
    client.submit(of, "x")
    apis.start(of)
    with answering(apis, close_and_miss), pytest.raises(Conflict) as refused:
        client.steer(of, "late")
    assert refused.value.code == "session_closed"


def test_steer_on_idle_session_queues_run(apis: Deployment) -> None:
    client, of = apis.client(), session(apis)
    answer = client.steer(of, "hello")
    assert (answer["delivery"], answer["status"]) == ("queued", "queued")
    assert client.run(answer["id"])["input"] == "hello"


def test_steer_concurrency_limit_does_not_block_submits(apis: Deployment) -> None:
    client, of = apis.client(), session(apis)
    client.submit(of, "x")
    apis.start(of)
    with ExitStack() as others, apis.http() as http:
        fill_allowance(others, apis, HeldRequest.WORKER_CALL, workspace_id=None)
        answer = http.post(f"/v1/sessions/{of}/runs", json={"input": "one more", "on_busy": "steer"})
        assert (answer.status_code, answer.headers["retry-after"]) == (429, "2")
        assert http.post(f"/v1/sessions/{of}/runs", json={"input": "a run"}).status_code == 202
    assert apis.store.commands.take_commands(WORKER) == []


def test_steer_times_out_on_unresponsive_worker(apis: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steer, "DELIVERY_TIMEOUT", timedelta(seconds=0.3))
    client, of = apis.client(), session(apis)
    client.submit(of, "x")
    apis.start(of)
    with monkeypatch.context() as patch:  # The worker takes the command when it is notified, and never answers.
        patch.setattr(apis.broker._inner, "notify_workers", lambda *_, **__: apis.store.commands.take_commands(WORKER))
        assert client.steer(of, "taken")["delivery"] == "unverified"
    with apis.http() as http:
        body = {"input": "never taken", "on_busy": "steer"}
        answer = http.post(f"/v1/sessions/{of}/runs", json=body)
    assert (answer.status_code, answer.json()["code"]) == (503, "worker_silent")
    assert apis.store.commands.take_commands(WORKER) == []


@pytest.mark.parametrize(
    ("text", "error"),
    [("press \x03", InvalidRequest), ("\x1b[A", InvalidRequest), ("x" * 4_001, PayloadTooLarge)],
)
def test_steer_rejects_control_characters_and_long_text(apis: Deployment, text: str, error: type[Exception]) -> None:
    client, of = apis.client(), session(apis)
    with pytest.raises(error):
        client.steer(of, text)


def test_immediate_busy_policies_reject_delay(apis: Deployment) -> None:
    client, of = apis.client(), session(apis)
    for on_busy in ("interrupt", "rollback", "steer"):
        with pytest.raises(InvalidRequest):
            client.submit(of, "x", on_busy=on_busy, delay=timedelta(seconds=5))
    [answer] = client.submit_many([{"session_id": of, "input": "x", "on_busy": "steer"}])
    assert answer["error"]["code"] == "on_busy_unsupported"


def test_bulk_cancel_reports_the_runs_of_the_callers_workspace(api):
    client, session_id = api.client(), session(api)
    active, queued = (client.submit(session_id, text)["id"] for text in "ab")
    api.start(session_id)
    assert client.result(active)["output_complete"] is False
    assert api.client("foreigner").cancel_many([active, queued]) == []
    results = client.cancel_many([active, "run_missing", queued])
    assert [(each["id"], each["result"]) for each in results] == [(active, "signalled"), (queued, "removed")]
    first, second = (client.submit(session_id, text) for text in "cd")
    assert [each["id"] for each in client.cancel_many([first, second["id"][-8:]])] == [first["id"], second["id"]]
