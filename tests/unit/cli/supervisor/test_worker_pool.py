"""Tests for local worker counts and roster-driven scaling."""

from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from oah.adapters.processes.state_file import PoolStateFile
from oah.adapters.processes.target import ProcessTarget
from oah.cli.main import oah
from oah.cli.supervisor import stack
from oah.cli.supervisor.process import ChildSpec
from oah.cli.supervisor.stack import LocalStack, StackPlan
from oah.cli.supervisor.worker_pool import LocalWorkerPool, WorkerRange, WorkerRangeParam, build_scaling_env
from oah.settings import Settings


class FakeChild:
    """Fake child process that records signals and runs until the test stops it."""

    def __init__(self, spec: ChildSpec, **_: Any) -> None:
        self.spec = spec
        self.name = spec.name
        self.running = False
        self.signals: list[int] = []
        self.pid = abs(hash(spec.name)) % 30_000

    def start(self) -> None:
        self.running = True

    def signal(self, number: int) -> None:
        self.signals.append(number)

    def wait(self, timeout: float) -> int | None:
        return None if self.running else 0

    def close(self) -> None:
        """Do nothing."""


@pytest.fixture
def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalStack:
    monkeypatch.setattr(stack, "SupervisedProcess", FakeChild)
    made = LocalStack(StackPlan(data_dir=tmp_path, workers=2, clean=True), sink=lambda *_: None)
    made.start()
    return made


@pytest.mark.parametrize(
    ("raw_text", "found"),
    [("3", WorkerRange(3, 3)), ("0..4", WorkerRange(0, 4)), ("2..2", WorkerRange(2, 2)), ("0", WorkerRange(0, 0))],
)
def test_worker_count_accepts_number_or_range(raw_text: str, found: WorkerRange) -> None:
    assert WorkerRangeParam(maximum=64).convert(raw_text, None, None) == found
    assert found.elastic is (raw_text == "0..4")


@pytest.mark.parametrize("raw_text", ["", "x", "4..1", "-1", "1..", "..3", "1..65", "1...3", "65"])
def test_invalid_worker_count_is_usage_error(raw_text: str) -> None:
    with pytest.raises(click.BadParameter):
        WorkerRangeParam(maximum=64).convert(raw_text, None, None)
    result = CliRunner().invoke(oah, ["up", "--workers", raw_text])
    assert result.exit_code == 2


def test_worker_range_sets_controller_scaling_environment(tmp_path: Path) -> None:
    variables = build_scaling_env(WorkerRange(1, 6), Settings(data_dir=tmp_path, worker={"pool": "gpu"}))
    assert variables == {
        "OAH_SCALE__TARGET": "processes",
        "OAH_SCALE__POOL": "gpu",
        "OAH_SCALE__MINIMUM": "1",
        "OAH_SCALE__MAXIMUM": "6",
    }


def test_fleet_follows_roster_and_reports_members(fleet: LocalStack, tmp_path: Path) -> None:
    raw_text: list[str] = []
    crew = LocalWorkerPool(fleet, PoolStateFile(tmp_path, "default"), raw_text.append, count=2, prefix="worker")
    target = ProcessTarget(PoolStateFile(tmp_path, "default"))
    crew()
    state = target.read()
    assert (state.settled, set(state.members)) == (True, {"worker-1", "worker-2"})
    target.resize(state, 3)
    crew()
    assert fleet["worker-3"].running and target.read().settled
    target.resize(target.read(), 1, victims=["worker-1", "worker-3"])
    crew()
    assert fleet["worker-1"].signals and not fleet["worker-2"].signals
    assert not target.read().settled
    assert fleet.restart_dead() == []
    for name in ("worker-1", "worker-3"):
        fleet[name].running = False  # type: ignore[misc]
    crew()
    assert fleet.worker_names == ("worker-2",)
    assert target.read().settled
    assert fleet.restart_dead() == []
    assert raw_text == [
        "1 more, 3 workers now: worker-3",
        "2 fewer, 1 workers now: worker-1, worker-3",
    ]
    crew.close()


def test_crashed_worker_stays_in_roster(fleet: LocalStack, tmp_path: Path) -> None:
    crew = LocalWorkerPool(fleet, PoolStateFile(tmp_path, "default"), lambda _: None, count=2, prefix="worker")
    crew()
    fleet["worker-2"].running = False  # type: ignore[misc]
    crew()
    state = ProcessTarget(PoolStateFile(tmp_path, "default")).read()
    assert (state.size, state.settled, state.members["worker-2"]) == (2, False, "starting")
    crew.close()
