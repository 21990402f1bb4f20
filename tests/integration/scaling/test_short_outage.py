"""Test that losing Redis data does not scale a pool down."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from oah.adapters.system.ids import SystemIds
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import WorkerId
from oah.core.policy.scaling import sizing
from oah.ports.store.fleet.scaling import DecisionFilter, TargetState
from oah.ports.telemetry import NullTelemetry
from oah.services.monitoring.pool_load import PoolLoadReader
from oah.services.scaling.autoscaler import Autoscaler, ScaleRules
from tests.model.world import LEASE, SECOND, World
from tests.support.harnesses.worlds import MakeWorld

NAMES = ("w1", "w2", "w3", "w4")


class FixedTarget:
    """A target of size four that must not be resized."""

    name = "fake"

    def read(self) -> TargetState:
        return TargetState(4, {name: name for name in NAMES})

    def select_for_removal(self, state: TargetState, idle: Sequence[str], count: int) -> Sequence[str]:
        return list(idle)[:count]

    def resize(self, state: TargetState, size: int, *, victims: Sequence[str] = ()) -> None:
        raise AssertionError(f"{size} without {victims}")

    def close(self) -> None:
        """Do nothing."""


def report(world: World) -> None:
    for number, name in enumerate(NAMES):
        world.broker.heartbeat(
            WorkerReport(
                id=WorkerId(f"{name}.1"), name=name, host="h", pid=1, pool="default", profiles=("shell",),
                state=WorkerState.IDLE, slots=4, busy=0, parked=0, cordoned=False, draining=False, version="1",
                started_at=datetime(2026, 1, 1 + number, tzinfo=UTC),
            ),
            ttl=timedelta(hours=1),
        )  # fmt: skip


def test_redis_flush_does_not_shrink_pool(make_world: MakeWorld) -> None:
    world = make_world()
    report(world)
    leader = Autoscaler(
        store=world.store,
        broker=world.broker,
        signals=PoolLoadReader(world.store.recovery, world.store.stats, world.broker, world.clock, trust=LEASE),
        target=FixedTarget(),
        rules=ScaleRules(scaling=sizing.SizingRules(maximum=9, down_window=2, down_cooldown=timedelta(0))),
        clock=world.clock,
        ids=SystemIds(),
        telemetry=NullTelemetry(),
        holder="h",
    )

    def passes(count: int) -> None:
        for _ in range(count):
            leader()
            world.advance(1)

    passes(1)
    world.flush()
    passes(2)
    world.lead(0, "check_epoch")
    passes(2)
    report(world)
    passes(2)
    assert world.store.scaling.list_scale_decisions(DecisionFilter()).items == ()
    world.advance(LEASE / SECOND)
    passes(3)
    [decision] = world.store.scaling.list_scale_decisions(DecisionFilter()).items
    assert (decision.desired, set(decision.going)) == (1, {"w2", "w3", "w4"})
