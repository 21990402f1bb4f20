"""Test persistent worker cordons, which are keyed by host and name."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import WorkerId
from oah.ports.store.fleet.commands import CommandKind
from tests.support.harnesses.store_driver import StoreDriver

W1 = WorkerReport(
    id=WorkerId("w.1"), name="w", host="ant", pid=1, pool="default", profiles=("shell",), state=WorkerState.BUSY,
    slots=4, busy=1, parked=0, cordoned=False, draining=False, version="1", started_at=datetime(2030, 1, 1, tzinfo=UTC),
)  # fmt: skip
V1 = replace(W1, id=WorkerId("v.1"), name="v", pool="gpu")
ELSEWHERE = replace(W1, id=WorkerId("w.7"), host="bee")
HOUR = timedelta(hours=1)


def audited(store_driver: StoreDriver) -> list[str]:
    return [" ".join(row) for row in store_driver.behind.query("SELECT action, subject FROM audit ORDER BY id")]


def test_cordon_persists_until_uncordon(store_driver: StoreDriver) -> None:
    store = store_driver.store
    store.cordons.cordon_workers([W1, V1], duration=None, by="op")
    kept = store.cordons.get_cordon("ant", "w")
    assert kept is not None and (kept.worker_id, kept.by, kept.until, kept.left) == ("w.1", "op", None, None)
    assert store.cordons.get_cordon("bee", "w") is None, "the same name on another host is another worker"
    assert (
        [each.name for each in store.cordons.list_cordons()],
        [each.name for each in store.cordons.list_cordons("gpu")],
    ) == (
        ["v", "w"],
        ["v"],
    )
    [command] = store.commands.take_commands(W1.id)
    assert (command.kind, dict(command.data)) == (CommandKind.CORDON, {"kept": True})
    store.cordons.cordon_workers([replace(W1, id=WorkerId("w.2"))], duration=HOUR, by="other")
    again = store.cordons.get_cordon("ant", "w")
    assert again is not None and again.until is not None and again.left is not None
    assert (again.worker_id, again.by) == ("w.2", "other") and HOUR - again.left < timedelta(minutes=1)
    store.cordons.uncordon_workers([ELSEWHERE], by="op")
    assert store.cordons.get_cordon("ant", "w") is not None
    store.cordons.uncordon_workers([W1], [kept for kept in store.cordons.list_cordons() if kept.name == "v"], by="op")
    assert store.cordons.list_cordons() == []
    assert [each.kind for each in store.commands.take_commands(W1.id)] == [CommandKind.UNCORDON]
    assert [each.kind for each in store.commands.take_commands(V1.id)] == [CommandKind.CORDON]
    assert audited(store_driver) == [
        "worker.cordon v.1",
        "worker.cordon w.1",
        "worker.cordon w.2",
        "worker.uncordon w.7",
        "worker.uncordon w.1",
        "worker.uncordon v.1",
    ]


def test_expired_cordon_is_ignored_and_deleted(store_driver: StoreDriver) -> None:
    store_driver.store.cordons.cordon_workers([W1], duration=HOUR, by="op")
    store_driver.store.cordons.cordon_workers([V1], duration=timedelta(0), by="op")
    assert store_driver.store.cordons.get_cordon("ant", "v") is None
    assert [each.name for each in store_driver.store.cordons.list_cordons()] == ["w"]
    store_driver.store.cordons.cordon_workers([ELSEWHERE], duration=None, by="op")
    assert len(store_driver.behind.query("SELECT name FROM worker_cordons")) == 2


def test_worker_commands_do_not_change_stored_cordons(store_driver: StoreDriver) -> None:
    """Commands from rollouts and scaling neither create nor remove persistent cordons."""
    store_driver.store.cordons.cordon_workers([W1], duration=None, by="op")
    for kind in (CommandKind.CORDON, CommandKind.DRAIN, CommandKind.UNCORDON):
        store_driver.store.commands.send_worker_command(V1.id, kind, by="rollout:ro_1")
    store_driver.store.commands.send_worker_command(W1.id, CommandKind.UNCORDON, by="scale")
    assert [each.name for each in store_driver.store.cordons.list_cordons()] == ["w"]
