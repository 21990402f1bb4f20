"""Test stored rollouts: one open per pool, updated by compare-and-set atomically with their commands."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.fleet.drain import AtDeadline, DrainOptions, parse_drain_options
from oah.core.model.fleet.rollout import Member, Rollout, RolloutRules, RolloutState, Stage
from oah.core.model.ids import WorkerId
from oah.core.policy.maintenance.retention import RetentionKind
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.store.fleet.rollouts import NewWorkerCommand
from tests.support.harnesses.store_driver import StoreDriver

W1, W2 = WorkerId("w1.aaaa"), WorkerId("w2.bbbb")
RULES = RolloutRules(
    batch=2,
    drain=DrainOptions(timedelta(seconds=90), AtDeadline.WAIT),
    settle=timedelta(seconds=1.5),
    health=timedelta(minutes=2),
    version="2.0.0",
)


def members() -> tuple[Member, ...]:
    return (
        Member(W2, "w2", "zoo", "1.0.0", ("shell", "exec"), cordoned=True),
        Member(W1, "w1", "ant", "1.0.0", (), stage=Stage.SKIPPED, reason="it is gone"),
    )


def begin(store_driver: StoreDriver, number: int = 1, pool: str = "default") -> Rollout:
    return store_driver.store.rollouts.create_rollout(
        f"ro_{number}", pool, members(), RULES, by="ops", reason="new image"
    )


def test_rollout_round_trips(store_driver: StoreDriver) -> None:
    made = begin(store_driver)
    assert (made.pool, made.rules, made.members, made.reason) == ("default", RULES, members(), "new image")
    assert (made.state, made.revision, made.ended_at, made.created_by) == (RolloutState.RUNNING, 0, None, "ops")
    assert (
        store_driver.store.rollouts.get_rollout("ro_1") == made == store_driver.store.rollouts.list_open_rollouts()[0]
    )
    with pytest.raises(NotFound):
        store_driver.store.rollouts.get_rollout("ro_2")


def test_pool_has_one_open_rollout(store_driver: StoreDriver) -> None:
    first = begin(store_driver)
    with pytest.raises(Conflict) as caught:
        begin(store_driver, 2)
    assert caught.value.code == "rollout_open"
    begin(store_driver, 3, pool="gpu")
    assert [one.id for one in store_driver.store.rollouts.list_open_rollouts()] == ["ro_1", "ro_3"]
    assert store_driver.store.rollouts.save_rollout(replace(first, state=RolloutState.COMPLETED), [], by="leader")
    begin(store_driver, 4)
    assert [one.id for one in store_driver.store.rollouts.list_open_rollouts()] == ["ro_3", "ro_4"]
    page = store_driver.store.rollouts.list_rollouts(pool="default", limit=1)
    assert [one.id for one in page.items] == ["ro_4"]
    assert [
        one.id for one in store_driver.store.rollouts.list_rollouts(pool="default", cursor=page.next_cursor).items
    ] == ["ro_1"]
    assert len(store_driver.store.rollouts.list_rollouts().items) == 3
    with pytest.raises(InvalidRequest):
        store_driver.store.rollouts.list_rollouts(cursor="?")


def test_stale_save_writes_no_state_or_commands(store_driver: StoreDriver) -> None:
    read = begin(store_driver)
    timestamp = datetime(2030, 1, 2, 3, 4, 5, 678901, tzinfo=UTC)
    going = replace(read.members[0], stage=Stage.DRAINING, since=timestamp, told_at=timestamp, successor=W1)
    moved = replace(read, members=(going, read.members[1]))
    orders = [NewWorkerCommand(W2, CommandKind.DRAIN, RULES.drain), NewWorkerCommand(W1, CommandKind.CORDON)]
    assert store_driver.store.rollouts.save_rollout(moved, orders, by="leader-1")
    assert not store_driver.store.rollouts.save_rollout(
        replace(read, members=()), [NewWorkerCommand(W1, CommandKind.DRAIN)], by="leader-2"
    )
    now = store_driver.store.rollouts.get_rollout("ro_1")
    assert (now.members, now.revision) == (moved.members, 1) and now.updated_at > read.updated_at
    [drain], [cordon] = store_driver.store.commands.take_commands(W2), store_driver.store.commands.take_commands(W1)
    assert (drain.kind, parse_drain_options(drain.data), drain.by) == (CommandKind.DRAIN, RULES.drain, "leader-1")
    assert cordon.kind is CommandKind.CORDON


def test_only_finished_rollouts_are_pruned(store_driver: StoreDriver) -> None:
    begin(store_driver)
    assert store_driver.store.retention.prune(RetentionKind.ROLLOUTS, timedelta(0), after=None, limit=10).count == 0
    store_driver.store.rollouts.save_rollout(
        replace(store_driver.store.rollouts.get_rollout("ro_1"), state=RolloutState.COMPLETED), [], by="leader"
    )
    assert (
        store_driver.store.retention.prune(RetentionKind.ROLLOUTS, timedelta(days=1), after=None, limit=10).count == 0
    )
    assert store_driver.store.retention.prune(RetentionKind.ROLLOUTS, timedelta(0), after=None, limit=10).count == 1
    assert store_driver.store.rollouts.list_rollouts().items == ()


def test_terminal_state_is_final_and_audited(store_driver: StoreDriver) -> None:
    read = begin(store_driver)
    failed = replace(read, state=RolloutState.FAILED, error="w2 on zoo: it does not end" + "." * 5000)
    assert store_driver.store.rollouts.save_rollout(failed, [], by="leader")
    ended = store_driver.store.rollouts.get_rollout("ro_1")
    assert ended.state is RolloutState.FAILED and ended.ended_at is not None
    assert ended.error is not None and ended.error.startswith("w2 on zoo")
    assert not store_driver.store.rollouts.save_rollout(replace(ended, state=RolloutState.RUNNING), [], by="late")
    rows = store_driver.behind.query("SELECT actor, action, subject FROM audit ORDER BY id")
    assert rows == [("ops", "rollout.started", "default"), ("leader", "rollout.failed", "default")]
