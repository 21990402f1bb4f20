"""Test rollouts over HTTP with changing leaders and simulated workers."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.fleet.drain import AtDeadline, DrainOptions, parse_drain_options
from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.ids import WorkerId
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.telemetry import NullTelemetry
from oah.services.decision_log import DecisionLog
from oah.services.fleet.rollouts import RolloutRunner
from tests.support.clock import ManualClock
from tests.support.harnesses.api import Deployment


class FakeWorkers:
    """Simulated workers that restart immediately after draining."""

    def __init__(self, api: Deployment, *names: str) -> None:
        self.api = api
        self.received: list[tuple[str, CommandKind, DrainOptions]] = []
        self.announced: list[str] = []
        self.lives = dict.fromkeys(names, 0)
        self.alive = {name: self.born(name) for name in names}

    def born(self, name: str, **more: object) -> WorkerReport:
        self.lives[name] += 1
        life = self.lives[name]
        worker_id = WorkerId(f"{name}.{life:032x}")
        begun = datetime.now(UTC) + timedelta(seconds=life)
        return self.api.report_worker(name=name, id=worker_id, version=f"{life}.0", started_at=begun, **more)

    def obeys(self, *, ends: bool = True) -> None:
        """Process each worker's pending commands."""
        for name, report in list(self.alive.items()):
            for command in self.api.store.commands.take_commands(report.id):
                if command.kind is CommandKind.ROLLOUT:
                    self.announced.append(name)
                    continue
                self.received.append((report.id.partition(".")[0], command.kind, parse_drain_options(command.data)))
                drains = command.kind is CommandKind.DRAIN
                if drains and ends:
                    self.api.broker.deregister_worker(report.id)
                    self.alive[name] = self.born(name)
                else:
                    updated = replace(report, draining=drains, cordoned=command.kind is not CommandKind.UNCORDON)
                    self.api.broker.heartbeat(updated, ttl=timedelta(seconds=60))


def leader(api: Deployment) -> RolloutRunner:
    return RolloutRunner(api.store, api.broker, NullTelemetry(), DecisionLog(ManualClock()))


def test_each_worker_drains_once_across_leader_changes(api: Deployment) -> None:
    client, crew = api.client(), FakeWorkers(api, "a", "b", "c")
    made = client.restart_pool(
        "default", batch=2, deadline_seconds=9.5, then="wait", settle_seconds=0, version="2.0", reason="new image"
    )
    assert (made["state"], made["workers"], made["done"]) == ("running", 3, 0)
    with pytest.raises(Conflict) as caught:
        client.restart_pool("default")
    assert caught.value.code == "rollout_open"
    leaders = [leader(api), leader(api)]
    for number in range(12):
        leaders[number % 2]()
        crew.obeys()
    ended = client.wait_rollout(made["id"], timeout=5)
    assert (ended["state"], ended["done"], ended["error"]) == ("completed", 3, None)
    assert [(m["name"], m["stage"], m["version"], m["successor_version"]) for m in ended["members"]] == [
        (name, "done", "1.0", "2.0") for name in "abc"
    ]
    options = DrainOptions(timedelta(seconds=9.5), AtDeadline.WAIT)
    assert crew.received == [(name, CommandKind.DRAIN, options) for name in "abc"]
    assert crew.announced == list("abc")
    assert client.rollouts(pool="default")[0]["id"] == made["id"] and client.rollouts(pool="gpu") == []
    actions = {row["action"]: row["actor"] for row in client.audit(action="rollout.")}
    assert actions["rollout.completed"] == f"rollout:{made['id']}" and actions["rollout.started"].startswith("key:")


def test_abort_uncordons_draining_workers(api: Deployment) -> None:
    client, crew = api.client(), FakeWorkers(api, "a", "b")
    made = client.restart_pool("default")
    drive = leader(api)
    drive()
    crew.obeys(ends=False)
    ended = client.abort_rollout(made["id"])
    assert (ended["state"], [m["stage"] for m in ended["members"]]) == ("aborted", ["released", "pending"])
    drive()
    crew.obeys(ends=False)
    assert [(name, kind) for name, kind, _ in crew.received] == [("a", CommandKind.DRAIN), ("a", CommandKind.UNCORDON)]
    with pytest.raises(Conflict) as caught:
        client.abort_rollout(made["id"])
    assert caught.value.code == "rollout_ended"


def test_invalid_rollout_is_rejected(api: Deployment) -> None:
    client = api.client()
    with pytest.raises(NotFound):
        client.restart_pool("default")
    with pytest.raises(NotFound):
        client.rollout("ro_none")
    api.report_worker(name="inside", embedded=True)
    with pytest.raises(Conflict) as caught:
        client.restart_pool("default")
    assert caught.value.code == "workers_embedded"
    for wrong in ({"batch": 0}, {"then": "explode"}, {"version": "a\0b"}, {"health_seconds": 0}):
        with pytest.raises(InvalidRequest):
            client.restart_pool("default", **wrong)
