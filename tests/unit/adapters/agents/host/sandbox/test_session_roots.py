"""A session's directories move into its root and back, and stay reachable at their usual paths."""

import itertools
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from oah.adapters.agents.host import libc
from oah.adapters.agents.host.sandbox import session_roots
from oah.adapters.agents.host.sandbox.mechanisms import KernelSandbox
from oah.adapters.agents.host.sandbox.session_roots import Pin, is_gathered, resolve, scatter_unpinned
from oah.core.policy.isolation.sandbox import PathPolicy
from oah.errors import AgentError

SESSION = "ses_1"
NAMES = (f"work/{SESSION}", f"homes/team/{SESSION}", "tmp/0a1b")


class Disk:
    def __init__(self, data):
        self.data = data
        self.directories = [data / name for name in NAMES]
        for directory in self.directories:
            (directory / "empty").mkdir(parents=True)
            (directory / "file").write_text(directory.name)
        (data / "workers/one/scratch").mkdir(parents=True)
        (data / ".gitignore").write_text("*")
        self.original = self.list_files()

    def list_files(self):
        paths = (path for path in self.data.rglob("*") if path.name not in (session_roots.ROOTS, ".lock"))
        return {path.relative_to(self.data): (path.lstat().st_ino, path.lstat().st_mode) for path in paths}

    def gather(self, pin=None):
        pin = pin or Pin(str(self.data), SESSION)
        pin.gather(list(map(str, self.directories)), [f"{self.data}/workers/one/scratch", f"{self.data}/.gitignore"])
        return pin

    def is_reachable(self):
        return all((directory / "file").read_text() == directory.name for directory in self.directories)


@pytest.fixture
def disk(tmp_path):
    return Disk(tmp_path.resolve() / "data")


def test_last_pin_restores_the_original_layout(disk):
    for _ in range(2):
        attempt, first, second = Pin(str(disk.data), SESSION), disk.gather(), disk.gather()
        assert Pin(str(disk.data), "ses_2").release() is None
        for pin in (first, attempt, second):
            assert scatter_unpinned(str(disk.data)) == []
            assert all(map(is_gathered, disk.directories))
            assert all((Path(pin.root, name) / "file").is_file() for name in NAMES)
            assert [Path(resolve(each / "file")) for each in disk.directories] == [
                each / "file" for each in disk.directories
            ]
            assert pin.release() is None
        assert disk.list_files() == disk.original


def test_crash_at_any_step_loses_nothing_and_is_repaired(disk, monkeypatch):
    class Crash(BaseException):
        pass

    def crashing(function):
        def call(*arguments):
            function(*arguments)
            if next(steps) == last_step:
                raise Crash

        return call

    for last_step in itertools.count():
        steps, pin = itertools.count(), Pin(str(disk.data), SESSION)
        with monkeypatch.context() as patch:
            for module, name in ((libc, "exchange"), *((os, name) for name in ("mkdir", "symlink", "unlink", "rmdir"))):
                patch.setattr(module, name, crashing(getattr(module, name)))
            try:
                disk.gather(pin).release()
                break
            except Crash:
                patch.setattr(session_roots, "_scatter", lambda *_: None)
                pin.release()
        assert disk.is_reachable()
        if last_step % 2:
            assert disk.gather().release() is None
        else:
            assert scatter_unpinned(str(disk.data)) == []
        assert disk.list_files() == disk.original
    assert last_step > 20


def test_gathered_directories_survive_a_copy_of_the_data_directory(disk, tmp_path):
    pin = disk.gather()
    copy = shutil.copytree(disk.data, tmp_path.resolve() / "copy", symlinks=True, ignore=lambda *_: [".gitignore"])
    pin.release()
    assert scatter_unpinned(str(copy)) == []
    assert all((copy / name / "file").is_file() and not (copy / name).is_symlink() for name in NAMES)


def test_read_only_directory_moves_and_keeps_its_mode(disk):
    disk.directories[0].chmod(0o500)
    before = disk.list_files()
    assert disk.gather().release() is None
    assert disk.list_files() == before


def test_unexpected_files_in_the_root_are_kept(disk):
    pin, work = disk.gather(), disk.directories[0]
    Path(pin.root, "work").chmod(0o755)
    Path(pin.root, "work/beside").write_text("kept")
    work.unlink()
    work.mkdir()
    assert pin.release() is None
    pin = disk.gather()
    assert (is_gathered(work), list(work.iterdir())) == (True, [])
    assert pin.release() is None
    assert sorted(path.name for path in Path(pin.root).rglob("*") if path.is_file()) == ["beside", "file"]


EXIT_DURING_AN_ATTEMPT = """
import sys, threading
from pathlib import Path
from oah.adapters.agents.host.sandbox.mechanisms import KernelSandbox
from oah.adapters.homes.layout import pinned
from oah.core.policy.isolation.sandbox import PathPolicy

data, *own = map(Path, sys.argv[1:])
policy = PathPolicy(hidden=(str(data),))
sandbox = KernelSandbox(mechanism="user namespaces", policy=policy, data=str(data), may_move=True)
started = threading.Event()

def attempt():
    with pinned(data / "homes", "ses_1"), sandbox.on_one_mount(sandbox.confinement(own), "ses_1", own):
        started.set()
        threading.Event().wait()

threading.Thread(target=attempt, daemon=True).start()
assert started.wait(60) and own[0].is_symlink()
"""


def test_directories_move_back_when_the_worker_exits_during_an_attempt(disk):
    subprocess.run([sys.executable, "-c", EXIT_DURING_AN_ATTEMPT, disk.data, *disk.directories], check=True)
    assert disk.list_files() == disk.original


def build_sandbox(disk, **options):
    policy = PathPolicy(hidden=(str(disk.data),))
    places = {"homes": (disk.data / "homes",), "work": (disk.data / "work",), "data": str(disk.data)}
    return KernelSandbox(**{"mechanism": "user namespaces", "policy": policy, "may_move": True, **places, **options})


def test_another_workspace_cannot_name_a_gathered_directory_as_its_cwd(disk):
    pin, sandbox, work = disk.gather(), build_sandbox(disk), disk.directories[0]
    for cwd in (str(work), os.path.realpath(work)):
        assert sandbox.authorize_cwd(cwd, "team", "ses_2") == work
    for workspace, cwd in (("other", work), ("other", work.resolve()), ("team", pin.root)):
        with pytest.raises(AgentError, match="belongs to OAH or to another workspace"):
            sandbox.authorize_cwd(str(cwd), workspace, "ses_2")
    pin.release()


@pytest.mark.parametrize("options", [{"may_move": False}, {"mechanism": "Landlock"}, {"policy": PathPolicy()}])
def test_directories_stay_where_one_mount_is_unwanted_or_unnecessary(disk, options):
    sandbox = build_sandbox(disk, **options)
    with sandbox.on_one_mount(sandbox.confinement(disk.directories), SESSION, disk.directories) as confinement:
        assert (confinement.root, disk.list_files()) == (None, disk.original)


def test_file_system_without_atomic_exchange_keeps_separate_mounts(disk, monkeypatch):
    monkeypatch.setattr(libc, "exchange", lambda *_: os.readlink("/"))  # EINVAL, as on NFS
    sandbox = build_sandbox(disk)
    with sandbox.on_one_mount(sandbox.confinement(disk.directories), SESSION, disk.directories) as confinement:
        assert (confinement.root, disk.is_reachable()) == (None, True)
    assert disk.list_files() == disk.original
