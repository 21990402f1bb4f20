"""However a bus request's run ends, its caller gets one final response, and that response is true."""

from contextlib import closing
from datetime import timedelta

import pytest

from oah.core.model.messaging.bus import QUARANTINE_PATIENCE, MessageKind, ResponseStatus, to_microseconds
from oah.core.model.runs.run import RunStatus
from oah.errors import Conflict
from oah.features.bus.sql.repository import BusRepository
from oah.ports.store.dispatch.recovery import RecoveryAction
from oah.ports.store.maintenance.dead_letters import DeadLetterFilter
from tests.support.harnesses.stepped_bus import Bus
from tests.support.harnesses.store_driver import StoreDriver
from tests.support.servers.servers_redis import FakeServer

pytestmark = pytest.mark.expensive
HOUR = timedelta(hours=1)


@pytest.fixture
def bus(store_driver, store_url):
    with closing(FakeServer().broker()) as broker:
        yield Bus(store_driver, store_url, broker)


def start(bus, **fields):
    """Send a request, and return the start of its run."""
    bus.send(**fields)
    bus.admit()
    return bus.driver.start(bus.list_sessions()[0])


def lose(bus, started, action):
    bus.driver.recover(bus.driver.owner(started.run.session_id), action)


def quarantine(bus, **fields):
    started = start(bus, **fields)
    lose(bus, started, RecoveryAction.QUARANTINE)
    bus.settle()
    assert bus.read_responses() == {}
    return started.run


def backdate(bus, column, by):
    given = by // timedelta(microseconds=1) if bus.url.startswith("sqlite") else by
    bus.driver.behind.query(f"UPDATE runs SET {column} = {column} - ?", given)


def find_letter(bus):
    return bus.store.dead_letters.list_dead_letters(DeadLetterFilter()).items[0].id


def complete(bus, run):
    bus.settle()
    bus.driver.settle(bus.driver.start(run.session_id))


def end_with(status):
    return lambda bus: bus.driver.settle(start(bus), status)


def recover_with(action):
    def recover(bus):
        lose(bus, started := start(bus), action)
        if action is RecoveryAction.REQUEUE:
            complete(bus, started.run)

    return recover


def requeue(bus):
    run = quarantine(bus)
    backdate(bus, "ended_at", QUARANTINE_PATIENCE - HOUR)
    bus.settle()
    bus.store.requeues.requeue(run.id, None, by="test")
    complete(bus, run)


def redrive(bus):
    run = quarantine(bus)
    bus.store.dead_letters.redrive_chunk([find_letter(bus)], None, by="test")
    complete(bus, run)


def dismiss(bus):
    bus.store.dead_letters.dismiss_run(quarantine(bus).id, None, by="test")


def close_session(bus):
    bus.store.sessions.close_session(quarantine(bus).session_id, None)


def cancel(bus):
    quarantine(bus)
    bus.send(kind=MessageKind.CANCEL)


def outlast_patience(bus):
    quarantine(bus)
    backdate(bus, "ended_at", QUARANTINE_PATIENCE)


def outlast_deadline(bus):
    quarantine(bus, deadline=to_microseconds(bus.clock.now() + 100 * HOUR))
    backdate(bus, "ended_at", 2 * QUARANTINE_PATIENCE)
    bus.settle()
    assert bus.read_responses() == {}
    backdate(bus, "deadline_at", 100 * HOUR)


def erase(bus):
    quarantine(bus)
    bus.erase()


def prune(bus):
    bus.driver.settle(started := start(bus))
    backdate(bus, "ended_at", HOUR)
    bus.driver.behind.query("DELETE FROM run_events")  # Retention deletes these first.
    assert bus.store.retention.prune_runs([started.run.id], timedelta(0)) == 1


RECOVERED = {
    RecoveryAction.REQUEUE: (recover_with(RecoveryAction.REQUEUE), "completed"),
    RecoveryAction.FAIL: (recover_with(RecoveryAction.FAIL), "failed"),
    RecoveryAction.CANCEL: (recover_with(RecoveryAction.CANCEL), "cancelled"),
    RecoveryAction.QUARANTINE: (outlast_patience, "failed"),
}
ENDINGS = {
    **{status.value: (end_with(status), ResponseStatus(status.value)) for status in RunStatus if status.terminal},
    **{f"lost-{each}": RECOVERED[each] for each in RecoveryAction if each is not RecoveryAction.DROP_OWNER},
    "quarantine-requeued": (requeue, "completed"),
    "quarantine-redriven": (redrive, "completed"),
    "quarantine-dismissed": (dismiss, "failed"),
    "quarantine-session-closed": (close_session, "failed"),
    "quarantine-cancelled": (cancel, "failed"),
    "quarantine-past-deadline": (outlast_deadline, "failed"),
    "quarantine-erased": (erase, "erased"),
    "pruned": (prune, "failed"),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_each_ending_gives_one_true_final_response(bus, ending):
    end, status = ENDINGS[ending]
    end(bus)
    for _ in range(2):
        bus.settle()
    assert bus.read_responses() == {"req_1": [status]}
    for run_id, stored in bus.driver.behind.query("SELECT id, status FROM runs"):
        assert stored == status
        with pytest.raises(Conflict, match="is closed" if ending == "quarantine-session-closed" else "final response"):
            bus.store.requeues.requeue(run_id, None, by="test")


@pytest.fixture
def served(api, sqlite_url):
    """A bus beside an API."""
    return Bus(StoreDriver(api.store, sqlite_url), sqlite_url, api.broker)


@pytest.mark.journey
def test_restart_in_a_fork_answers_with_the_new_run(api, served):
    run = quarantine(served)

    def restart():
        body, headers = {"start": "original"}, {"Idempotency-Key": "restart"}
        return api.http().post(f"/v1/runs/{run.id}/requeue", json=body, headers=headers).json()

    receipt = restart()
    served.settle()
    assert restart().get("id") == receipt["id"]
    with pytest.raises(Conflict, match="final response"):
        api.client().requeue(run.id)
    served.driver.settle(served.driver.start(receipt["session_id"]))
    served.settle()
    assert [(each.status, each.run_id) for each in served.list_messages()] == [("completed", receipt["id"])]


@pytest.mark.parametrize("way", ["one", "original", "many", "redrive"])
def test_answered_run_is_requeued_only_by_force(api, served, way):
    run, client = quarantine(served), api.client()
    backdate(served, "ended_at", QUARANTINE_PATIENCE)
    served.settle()
    [cause] = client.requeue_many(filter={"status": ["failed"]}, dry_run=True)["causes"]
    assert (cause["runs"], cause["answered"]) == (1, 1)

    def attempt(**force):
        try:
            if way == "many":
                return client.requeue_many([run.id], **force)["items"][0]["outcome"]
            if way == "redrive":
                [item] = client.redrive([find_letter(served)], **force)["items"]
                return item["error"]["code"] if item["error"] else "queued"
            return client.requeue(run.id, start="original" if way == "original" else None, **force)["status"]
        except Conflict as error:
            return error.code

    assert attempt() == ("answered" if way == "many" else "run_answered")
    assert attempt(force=True) == ("requeued" if way == "many" else "queued")
    served.settle()
    assert served.read_responses() == {"req_1": ["failed"]}


def test_progress_follows_the_run_and_keeps_one_row(bus):
    def ask():
        bus.send(kind=MessageKind.PROGRESS)
        bus.settle()
        return [(each.payload, each.run_id) for each in bus.list_messages() if each.kind is MessageKind.PROGRESS][-1]

    seen = [ask()]
    run = start(bus).run
    seen.append(ask())
    bus.driver.behind.query("UPDATE runs SET status = 'waiting_tool'")
    seen.append(ask())
    bus.driver.recover(bus.driver.owner(run.session_id), RecoveryAction.QUARANTINE)
    seen.append(ask())
    bus.store.requeues.requeue(run.id, None, by="test")
    seen.append(ask())
    complete(bus, run)
    seen.append(ask())
    states = ("running", "waiting", "quarantined", "queued", "finished")
    assert seen == [("queued", None), *((state, run.id) for state in states)]
    assert [step.box for step in bus.store.open(BusRepository).trace("req_1", None) if step.kind == "progress"] == [
        "inbox",
        "outbox",
    ]


@pytest.mark.parametrize(
    ("session", "conflicts"),
    [
        ({"env": {"ORDER": "17"}}, False),
        ({"env": {}, "pool": None}, False),
        ({"env": {"ORDER": "18"}}, True),
        ({"env": {"OTHER": "17"}}, True),
    ],
)
def test_route_compares_only_the_named_settings(api, served, session, conflicts):
    served.driver.settle(start(served, session={"env": {"ORDER": "17"}}))
    api.client().update_workspace("default", defaults={"env": {"UNRELATED": "1"}})
    served.send("req_2", session=session)
    served.settle()
    assert ("req_2" in served.read_responses()) == conflicts
