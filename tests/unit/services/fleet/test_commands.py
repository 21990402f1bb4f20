"""Tests for resolving worker names and sending worker commands."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.fleet.drain import DrainOptions
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import WorkerId
from oah.errors import Conflict, NotFound, Unavailable
from oah.ports.store.fleet.commands import CommandKind
from oah.services.fleet import commands
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore

BEGIN = datetime(2030, 1, 1, tzinfo=UTC)
FIRST = WorkerReport(
    id=WorkerId("w.1"), name="w", host="ant", pid=1, pool="default", profiles=("shell",), state=WorkerState.BUSY,
    slots=4, busy=1, parked=0, cordoned=False, draining=False, version="1", started_at=BEGIN,
)  # fmt: skip
SECOND = replace(FIRST, id=WorkerId("w.2"), started_at=BEGIN + timedelta(minutes=1))
ELSEWHERE = replace(FIRST, id=WorkerId("w.3"), host="bee", pool="gpu")


def test_name_resolves_to_latest_incarnation() -> None:
    """A killed worker stays registered until its report expires and must not receive the command."""
    for order in ([FIRST, SECOND], [SECOND, FIRST]):
        assert commands.find_worker(Scripted(find_workers=[order]), "w") == SECOND


def test_name_on_multiple_hosts_is_ambiguous() -> None:
    broker = Scripted(find_workers=[[FIRST, ELSEWHERE], [ELSEWHERE], []])
    with pytest.raises(Conflict) as caught:
        commands.find_worker(broker, "w")
    assert caught.value.code == "ambiguous_worker" and "ant, bee" in caught.value.message
    assert commands.find_worker(broker, "w.3") == ELSEWHERE
    with pytest.raises(NotFound):
        commands.find_worker(broker, "nobody")


def test_pool_command_sends_one_best_effort_hint() -> None:
    store = ScriptedStore(send_worker_command=[None])
    broker = Scripted(list_workers=[[SECOND, FIRST, ELSEWHERE]], notify_workers=[Unavailable("away")])
    options = DrainOptions(timedelta(seconds=1))
    notified = commands.send_pool_command(store.commands, broker, "default", CommandKind.DRAIN, by="op", drain=options)
    assert [each.id for each in notified] == ["w.1", "w.2"]
    assert [(args[0], more["data"]) for _, args, more in store.calls] == [
        ("w.1", options.to_payload()),
        ("w.2", options.to_payload()),
    ]
    assert broker.called("notify_workers") == 1
    commands.send_pool_command(store.commands, broker, "gpu", CommandKind.CORDON, by="op", drain=options)
    assert store.calls[-1][2]["data"] is None
    with pytest.raises(NotFound):
        commands.send_pool_command(store.commands, broker, "none", CommandKind.CORDON, by="op")
