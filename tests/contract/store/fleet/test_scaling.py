"""Test stored scaling decisions: one open per pool, compare-and-set updates, listing and pruning."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.fleet.drain import DrainOptions
from oah.core.model.ids import WorkerId, WorkspaceId
from oah.core.model.scaling.pods import Losses, LostPod, Obstacle
from oah.core.model.scaling.scale_down import PendingRemoval
from oah.core.policy.maintenance.retention import RetentionKind
from oah.core.policy.scaling import lost_pods
from oah.errors import Conflict, InvalidRequest
from oah.ports.store.access.audit import AuditFilter
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.store.fleet.rollouts import NewWorkerCommand
from oah.ports.store.fleet.scaling import DecisionFilter, NewDecision, ScaleDecision, ScaleOutcome
from tests.support.harnesses.store_driver import StoreDriver

SINCE = datetime(2026, 1, 2, 3, 4, 5, 678901, tzinfo=UTC)
GOING = {"w-1": PendingRemoval(SINCE, WorkerId("w-1.a")), "w-2": PendingRemoval(SINCE, None, ours=False, removing=True)}

ORDERS = (
    NewWorkerCommand(WorkerId("w-1.a"), CommandKind.DRAIN, DrainOptions(timedelta(seconds=5), stay=True)),
    NewWorkerCommand(WorkerId("w-3.a"), CommandKind.UNCORDON),
)


def new(
    number: int, outcome: ScaleOutcome = ScaleOutcome.BEGUN, *, pool: str = "default", **more: object
) -> NewDecision:
    return NewDecision(
        id=f"dec_{number}",
        pool=pool,
        target="fake",
        holder="h",
        current=10,
        desired=4,
        reason="scale_down",
        outcome=outcome,
        **more,  # type: ignore[arg-type]
    )


def ids(store_driver: StoreDriver, **where: object) -> list[str]:
    return [each.id for each in store_driver.store.scaling.list_scale_decisions(DecisionFilter(**where)).items]  # type: ignore[arg-type]


def test_a_decision_is_read_as_it_was_written(store_driver: StoreDriver) -> None:
    store = store_driver.store
    assert store.scaling.get_open_decision("default") is None
    written = store.scaling.add_decision(new(1, going=GOING, inputs={"ready": 3}, detail={"size": 4}))
    assert store.scaling.get_open_decision("default") == written
    assert store.scaling.get_open_decision("other") is None
    assert (written.going, written.inputs, written.detail) == (GOING, {"ready": 3}, {"size": 4})
    changed = store.scaling.update_decision(
        written, outcome=ScaleOutcome.DRAINING, detail={}, going={"w-1": GOING["w-1"]}, by="h"
    )
    assert store.scaling.get_open_decision("default") == changed
    assert (changed.at, changed.inputs, list(changed.going)) == (written.at, {"ready": 3}, ["w-1"])
    done = store.scaling.update_decision(
        changed, outcome=ScaleOutcome.SCALED, detail={"removed": ["w-1"]}, going={}, by="h"
    )
    assert store.scaling.get_open_decision("default") is None
    assert store.scaling.list_scale_decisions(DecisionFilter()).items == (done,)


def test_commands_are_written_with_decision(store_driver: StoreDriver) -> None:
    store = store_driver.store
    row = store.scaling.add_decision(new(1, going=GOING), orders=ORDERS)
    [first, second] = [store.commands.take_commands(order.worker_id) for order in ORDERS]
    assert [(each.kind, each.by, each.data) for each in (*first, *second)] == [
        (CommandKind.DRAIN, "controller:h", {"deadline_ms": 5000, "stay": True}),
        (CommandKind.UNCORDON, "controller:h", {}),
    ]
    store.scaling.update_decision(
        row, outcome=ScaleOutcome.DRAINING, detail={}, going={}, by="other", orders=ORDERS[:1]
    )
    assert [each.by for each in store.commands.take_commands(ORDERS[0].worker_id)] == ["controller:other"]
    assert {each.action for each in store.audit_log.list_audit_entries(AuditFilter()).items} == {
        "worker.drain",
        "worker.uncordon",
    }


def test_conflicting_decision_is_rejected(store_driver: StoreDriver) -> None:
    store = store_driver.store
    read = store.scaling.add_decision(new(1, going=GOING))
    with pytest.raises(Conflict) as caught:
        store.scaling.add_decision(new(2), orders=ORDERS)
    assert caught.value.code == "scaling_taken"
    store.scaling.add_decision(new(3, pool="other"))
    store.scaling.add_decision(new(4, ScaleOutcome.FAILED))
    store.scaling.update_decision(read, outcome=ScaleOutcome.DRAINING, detail={}, going=GOING, by="h")
    for late in (
        lambda: store.scaling.update_decision(
            read, outcome=ScaleOutcome.SCALED, detail={}, going={}, by="h", orders=ORDERS
        ),
        lambda: store.scaling.add_decision(new(5), over=read, orders=ORDERS),
    ):
        with pytest.raises(Conflict):
            late()
    assert store.commands.take_commands(WorkerId("w-1.a")) == []
    current = store.scaling.get_open_decision("default")
    assert current is not None and current.outcome is ScaleOutcome.DRAINING
    after = store.scaling.add_decision(new(6, going=GOING), over=current)
    assert store.scaling.get_open_decision("default") == after
    assert {
        each.id: each.outcome for each in store.scaling.list_scale_decisions(DecisionFilter(pool="default")).items
    } == {
        "dec_6": ScaleOutcome.BEGUN,
        "dec_4": ScaleOutcome.FAILED,
        "dec_1": ScaleOutcome.OVERTAKEN,
    }


def test_decisions_are_paged_and_filtered_by_pool(store_driver: StoreDriver) -> None:
    for number in range(5):
        store_driver.store.scaling.add_decision(new(number, ScaleOutcome.SCALED, pool="a" if number % 2 else "b"))
    assert ids(store_driver) == ["dec_4", "dec_3", "dec_2", "dec_1", "dec_0"]
    assert ids(store_driver, pool="a") == ["dec_3", "dec_1"]
    first = store_driver.store.scaling.list_scale_decisions(DecisionFilter(limit=3))
    assert len(first.items) == 3
    assert ids(store_driver, limit=3, cursor=first.next_cursor) == ["dec_1", "dec_0"]
    for wrong in (DecisionFilter(limit=0), DecisionFilter(cursor="x")):
        with pytest.raises(InvalidRequest):
            store_driver.store.scaling.list_scale_decisions(wrong)


def test_only_finished_decisions_are_pruned(store_driver: StoreDriver) -> None:
    store = store_driver.store
    store.scaling.add_decision(new(1, ScaleOutcome.SCALED))
    kept: ScaleDecision = store.scaling.add_decision(new(2, going=GOING))
    assert store.retention.prune(RetentionKind.SCALE_DECISIONS, timedelta(days=1), after=None, limit=10).count == 0
    gone = store.retention.prune(RetentionKind.SCALE_DECISIONS, timedelta(0), after=None, limit=10)
    assert (gone.count, ids(store_driver)) == (1, [kept.id])


def test_lost_pods_come_from_each_pools_last_decision(store_driver: StoreDriver) -> None:
    store = store_driver.store
    losses = Losses((LostPod("w-0", "a", "", Obstacle.NODE_SILENT),), "oah", fill_maximum=False)
    detail = lost_pods.write_detail({}, losses, datetime.fromtimestamp(store.now(), UTC))
    for number, (pool, is_lost) in enumerate([("a", False), ("a", True), ("b", True), ("b", False), ("c", True)]):
        store.scaling.add_decision(new(number, ScaleOutcome.SCALED, pool=pool, detail=detail if is_lost else {}))
    assert store.problems.read_facts(None).losses == {"a": losses, "c": losses}
    assert store.problems.read_facts(WorkspaceId("default")).losses == {}
