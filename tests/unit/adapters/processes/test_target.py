"""Tests for scaling local worker processes through a roster file."""

from pathlib import Path

import pytest

from oah.adapters.processes.state_file import PoolStateFile
from oah.adapters.processes.target import ProcessTarget
from oah.errors import Conflict, Unavailable


@pytest.fixture
def state_file(tmp_path: Path) -> PoolStateFile:
    """Return the supervisor's roster."""
    return PoolStateFile(tmp_path, "default")


@pytest.fixture
def target(tmp_path: Path) -> ProcessTarget:
    """Return the controller's target, with its own roster handle as if in another process."""
    return ProcessTarget(PoolStateFile(tmp_path, "default"))


def test_target_is_unavailable_without_supervisor(state_file: PoolStateFile, target: ProcessTarget) -> None:
    with pytest.raises(Unavailable, match="pool 'default' has no supervisor"):
        target.read()
    state_file.supervise(2, prefix="w", host="here")
    state = target.read()
    assert (state.size, list(state.members), state.host, state.settled) == (2, ["w-1", "w-2"], "here", False)
    state_file.close()
    with pytest.raises(Unavailable, match="has exited"):
        target.read()
    with pytest.raises(Unavailable):
        ProcessTarget(PoolStateFile(state_file.data_dir, "other")).read()


def test_pool_allows_one_supervisor(state_file: PoolStateFile, tmp_path: Path) -> None:
    state_file.supervise(1, prefix="w", host="here")
    with pytest.raises(Conflict, match="already has a supervisor"):
        PoolStateFile(tmp_path, "default").supervise(1, prefix="w", host="here")
    PoolStateFile(tmp_path, "gpu").supervise(1, prefix="w", host="here")
    assert state_file.has_supervisor()


def test_resize_adds_free_names_and_removes_named_workers(state_file: PoolStateFile, target: ProcessTarget) -> None:
    state_file.supervise(3, prefix="w", host="here")
    state_file.write_running({"w-1": 11, "w-2": 12, "w-3": 13})
    state = target.read()
    assert (state.settled, state.members["w-2"]) == (True, "pid 12")
    target.resize(state, 2, victims=["w-2"])
    assert state_file.read().members == ("w-1", "w-3")
    target.resize(target.read(), 4)
    assert state_file.read().members == ("w-1", "w-3", "w-4", "w-5")
    state_file.write_running({"w-1": 11, "w-3": 13, "w-4": 14, "w-5": 15})
    target.resize(target.read(), 5)
    assert state_file.read().members == ("w-1", "w-3", "w-4", "w-5", "w-2")


def test_shrink_requires_naming_every_removed_worker(state_file: PoolStateFile, target: ProcessTarget) -> None:
    state_file.supervise(3, prefix="w", host="here")
    with pytest.raises(Unavailable, match="may be busy"):
        target.resize(target.read(), 1, victims=["w-2"])
    assert len(state_file.read().members) == 3


def test_resize_from_stale_state_is_rejected(state_file: PoolStateFile, target: ProcessTarget) -> None:
    state_file.supervise(2, prefix="w", host="here")
    old = target.read()
    target.resize(old, 3)
    with pytest.raises(Unavailable, match="modified concurrently"):
        target.resize(old, 1, victims=["w-1"])
    assert len(state_file.read().members) == 3


def test_restarted_supervisor_resets_size(state_file: PoolStateFile, target: ProcessTarget) -> None:
    state_file.supervise(5, prefix="w", host="here")
    old = target.read()
    state_file.close()
    state_file.supervise(1, prefix="w", host="here")
    assert target.read().size == 1
    with pytest.raises(Unavailable):
        target.resize(old, 6)


def test_corrupt_roster_is_reported(state_file: PoolStateFile, target: ProcessTarget) -> None:
    state_file.supervise(1, prefix="w", host="here")
    (state_file.directory / "roster.json").write_text("[]")
    with pytest.raises(Unavailable, match="is not a valid supervisor state file"):
        target.read()
    (state_file.directory / "running.json").write_text("[]")
    assert state_file.running() == {}


def test_choose_takes_preferred_then_newest_workers(state_file: PoolStateFile, target: ProcessTarget) -> None:
    state_file.supervise(4, prefix="w", host="here")
    state = target.read()
    assert target.select_for_removal(state, ["w-2", "gone"], 3) == ["w-2", "w-4", "w-3"]
    assert target.select_for_removal(state, [], 0) == []
