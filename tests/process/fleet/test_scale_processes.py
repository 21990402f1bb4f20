"""Test scaling six busy and four idle local workers down to four."""

import os
from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.processes.state_file import PoolStateFile
from oah.adapters.processes.target import ProcessTarget
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.cli.supervisor.worker_pool import LocalWorkerPool
from oah.core.model.fleet.drain import DrainOptions
from oah.core.policy.scaling import sizing
from oah.ports.store.fleet.scaling import DecisionFilter, ScaleOutcome
from oah.ports.telemetry import NullTelemetry
from oah.resources.process import open_broker, open_database
from oah.services.monitoring.pool_load import PoolLoadReader
from oah.services.scaling.autoscaler import Autoscaler, ScaleRules
from oah.settings import Settings
from oah.testing.fleet import Fleet
from tests.support import eventually

pytestmark = pytest.mark.process


def test_scale_down_removes_idle_then_drains_busy(
    start_fleet: Callable[..., Fleet], short_tmp: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The fleet's own controller has no target. For this pool, it would abandon the test's decision after a minute.
    env = {"OAH_WORKER__HEARTBEAT_SECONDS": "1", "OAH_SCALE__POOL": "unused"}
    fleet = start_fleet(workers=10, slots=1, lease_seconds=60, env=env)
    monkeypatch.setenv("OAH_CONFIG", os.devnull)
    settings = Settings(data_dir=fleet.data_dir, redis_url="embedded://", lease_seconds=6)
    crew = LocalWorkerPool(
        fleet.children, PoolStateFile(fleet.data_dir, "default"), lambda _: None, count=10, prefix="worker"
    )
    runs = {}
    for number in range(6):
        gate = short_tmp / f"gate-{number}"
        os.mkfifo(gate)
        session = fleet.client.create_session("shell")["id"]
        runs[fleet.client.submit(session, f"cat {gate}")["id"]] = gate

    def where() -> dict[str, str]:
        """Map each running run to its worker."""
        found = {run: fleet.client.run(run) for run in runs}
        return {run: fleet.worker_of(each["worker_id"]) for run, each in found.items() if each["status"] == "running"}

    at = eventually(lambda: found if len(found := where()) == 6 else None, within=30, description="six runs run")

    def reported() -> bool:
        """Check that worker reports are current. Stale reports would cause a second, corrective scaling decision."""
        return {fleet.worker_of(each["id"]) for each in fleet.client.workers() if each["busy"]} == set(at.values())

    eventually(reported, within=30, description="the registry lists the busy workers")
    with closing(open_database(settings)) as store, closing(open_broker(settings)) as broker:

        def leader(holder: str) -> Autoscaler:
            return Autoscaler(
                store=store,
                broker=broker,
                signals=PoolLoadReader(store.recovery, store.stats, broker, SystemClock(), trust=settings.lease),
                target=ProcessTarget(PoolStateFile(fleet.data_dir, "default")),
                # The workers' own grace period is five seconds, after which they would release their runs.
                rules=ScaleRules(
                    scaling=sizing.SizingRules(minimum=1, maximum=4), drain=DrainOptions(deadline=timedelta(minutes=10))
                ),
                clock=SystemClock(),
                ids=SystemIds(),
                telemetry=NullTelemetry(),
                holder=holder,
            )

        def size(scale: Autoscaler) -> int:
            crew()
            scale()
            crew()
            return len(fleet.children.worker_pids())

        one = leader("one")
        eventually(lambda: size(one) == 6, within=40, description="the four idle ones are gone")
        assert set(fleet.children.worker_pids()) == set(at.values())
        two = leader("two")
        for _ in range(3):
            size(two)
        [decision] = store.scaling.list_scale_decisions(DecisionFilter(pool="default")).items
        leaving = set(decision.going)
        assert (decision.outcome, decision.current, decision.desired, len(leaving)) == (ScaleOutcome.DRAINING, 10, 4, 2)
        assert where() == at
        for run in (run for run, worker in at.items() if worker in leaving):
            runs[run].write_text("over\n")
        eventually(lambda: size(two) == 4, within=40, description="the two that drained are gone")
        for run in (run for run, worker in at.items() if worker not in leaving):
            runs[run].write_text("over\n")
        decisions = store.scaling.list_scale_decisions(DecisionFilter(pool="default")).items
        assert [each.outcome for each in decisions] == [ScaleOutcome.SCALED], decisions
    for run in runs:
        assert fleet.client.wait(run, timeout=30)["status"] == "completed"
        assert len(fleet.client.attempts(run)) == 1
        assert "over" in fleet.client.output(run)
