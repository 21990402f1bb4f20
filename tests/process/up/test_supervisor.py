"""Test supervisor exit reports, restart backoff and labelled child output."""

import signal
import socket
from pathlib import Path

import pytest

from oah import __version__
from oah.cli.supervisor.process import ChildSpec, SupervisedProcess
from oah.cli.supervisor.stack import (
    LocalStack,
    StackPlan,
    describe_exit,
    plan_from_settings,
    require_port,
)
from oah.errors import Conflict
from oah.settings import Settings
from tests.support import eventually

pytestmark = pytest.mark.process


class Clock:
    """A manually advanced clock."""

    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


class ShortLivedPlan(StackPlan):
    """A plan with one child that prints a line and exits."""

    def specs(self):
        yield ChildSpec("mortal", ["version"], self.environment())


def _fleet(tmp_path: Path, clock: Clock) -> tuple[LocalStack, list[tuple[str, str]]]:
    lines: list[tuple[str, str]] = []
    plan = ShortLivedPlan(data_dir=tmp_path / "data", clean=True)
    return LocalStack(plan, sink=lambda name, line: lines.append((name, line)), clock=clock), lines


def test_restart_backoff_grows(tmp_path: Path) -> None:
    clock = Clock()
    fleet, lines = _fleet(tmp_path, clock)
    fleet.start()
    pauses = []
    for _ in range(4):
        [death] = eventually(fleet.restart_dead, within=30, description="the child's death")
        assert death.last_lines == (__version__,)
        assert death.exit_code == 0
        pauses.append(death.restart_in)
        assert fleet.restart_dead() == []
        assert not fleet["mortal"].running
        clock.now += death.restart_in
        assert fleet.restart_dead() == []
    assert pauses == [0.5 * 2**n for n in range(4)]
    assert fleet["mortal"].starts == 5
    eventually(lambda: lines == [("mortal", __version__)] * 5, within=30, description="five lines")
    fleet.stop(grace=5)
    clock.now += 100
    assert fleet.restart_dead() == []


def test_backoff_is_capped_and_resets_after_long_uptime(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    fleet, _ = _fleet(tmp_path, clock)
    fleet.start()
    fleet._restarts["mortal"].in_a_row = 20
    monkeypatch.setattr(fleet["mortal"], "started_at", 0.0)
    [death] = eventually(fleet.restart_dead, within=30)
    assert (death.in_a_row, death.restart_in) == (21, 30)
    clock.now += death.restart_in
    fleet.restart_dead()
    monkeypatch.setattr(fleet["mortal"], "started_at", clock.now)
    clock.now += 31
    [death] = eventually(fleet.restart_dead, within=30)
    assert (death.exit_code, death.in_a_row, death.restart_in) == (0, 1, 0.0)
    fleet.stop(grace=5)


def test_deliberately_killed_child_is_not_restarted(tmp_path: Path) -> None:
    fleet, _ = _fleet(tmp_path, Clock())
    fleet.start()
    pid = fleet.kill("mortal", signal.SIGKILL)
    assert pid == fleet["mortal"].pid
    assert fleet["mortal"].wait(60) is not None
    assert fleet.restart_dead() == []
    fleet.stop(grace=5)


def test_a_clean_plan_hides_the_callers_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OAH_DATABASE_URL", "postgresql://mine")
    monkeypatch.setenv("OTHER", "kept")
    clean = StackPlan(data_dir=tmp_path, clean=True).environment()
    assert "OAH_DATABASE_URL" not in clean
    assert clean["OTHER"] == "kept"
    assert StackPlan(data_dir=tmp_path).environment()["OAH_DATABASE_URL"] == "postgresql://mine"


def test_the_plan_names_its_children(tmp_path: Path) -> None:
    plan = StackPlan(data_dir=tmp_path, workers=2, slots=3, port=1)
    assert [spec.name for spec in plan.specs()] == ["api", "controller", "worker-1", "worker-2"]
    assert plan.environment()["OAH_WORKER__SLOTS"] == "3"
    assert plan.url == "http://127.0.0.1:1"
    assert StackPlan(data_dir=tmp_path, host="0.0.0.0", port=1).url == "http://127.0.0.1:1"
    assert StackPlan(data_dir=tmp_path, host="::1", port=1).url == "http://[::1]:1"


def test_a_gateway_is_one_more_child_with_its_port(tmp_path: Path) -> None:
    plan = StackPlan(data_dir=tmp_path, workers=1, gateway_port=4222)
    assert [spec.name for spec in plan.specs()] == ["api", "controller", "gateway", "worker-1"]
    assert plan.environment()["OAH_GATEWAY_PORT"] == "4222"
    settings = Settings(data_dir=tmp_path, gateway_port=1)
    assert plan_from_settings(settings, workers=0, slots=None).gateway_port == 1
    assert plan_from_settings(settings, workers=0, slots=None, gateway=False).gateway_port is None


def test_up_takes_a_private_server_unless_a_redis_is_named(tmp_path: Path) -> None:
    plan = plan_from_settings(Settings(data_dir=tmp_path, api_port=1), workers=1, slots=None)
    assert (plan.redis_url, plan.workers, plan.port, plan.data_dir) == ("embedded://", 1, 1, tmp_path)
    named = plan_from_settings(Settings(data_dir=tmp_path, redis_url="redis://there:1"), workers=1, slots=None)
    assert named.redis_url == "redis://there:1"


def test_controller_uses_free_port_on_conflict(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        controller = {"port": taken.getsockname()[1]}
        settings = Settings(data_dir=tmp_path, controller=controller, worker={"port": 0}, gateway={"probe_port": 0})
        assert plan_from_settings(settings, workers=0, slots=None).env == {
            "OAH_CONTROLLER__PORT": "0",
            "OAH_WORKER__REPOSITORIES": '["https://", "http://", "ssh://"]',
        }
    assert plan_from_settings(settings, workers=0, slots=None).env.keys() == {"OAH_WORKER__REPOSITORIES"}


def test_a_port_that_is_taken_is_a_conflict() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        with pytest.raises(Conflict, match="cannot listen"):
            require_port("127.0.0.1", taken.getsockname()[1])


@pytest.mark.parametrize(("code", "text"), [(0, "exit 0"), (3, "exit 3"), (-9, "SIGKILL"), (-300, "signal 300")])
def test_describe_exit_formats_exit_codes(code: int, text: str) -> None:
    assert describe_exit(code) == text


def test_standard_error_of_a_child_is_read_too(tmp_path: Path) -> None:
    lines: list[str] = []
    spec = ChildSpec("c", ["session", "create", "--agent"], StackPlan(data_dir=tmp_path, clean=True).environment())
    child = SupervisedProcess(spec, sink=lambda _, line: lines.append(line), cwd=tmp_path)
    child.start()
    assert child.wait(30) == 2
    child.close()
    assert lines
    assert lines[0].startswith("error: ")
