"""Test the parts of the preloader that need no server."""

import os
import socket
import subprocess
import sys
from datetime import timedelta
from types import SimpleNamespace

import pytest

from oah.cli.commands.start.private_server import may_preload
from oah.cli.preloader import link, process
from oah.cli.preloader.fork import reap_fork, request_fork
from oah.cli.preloader.loaded_code import LoadedCode
from oah.cli.preloader.rights import describe_cgroup

TWO_FORKS = """
import os, random, socket, sys, uuid
from oah.adapters.system.ids import SystemIds
from oah.cli.preloader.fork_server import ForkServer, become
from oah.cli.preloader.messages import receive
ids, door = SystemIds(), socket.socket(fileno=0)
ids.new("run"), ids.random_fraction(), random.random()
accept = lambda: next((socket.socket(fileno=each) for each in socket.recv_fds(door, 1, 1)[1]), None)
if connection := ForkServer(door, accept).serve():
    become(connection, receive(connection)[0], {})
    print(ids.new("run")[-8:], ids.nonce(), ids.random_fraction(), random.random(), uuid.uuid4())
    sys.exit(int(os.environ["CODE"]))
"""


def test_two_forks_have_their_own_random_numbers_and_exit_codes():
    door, theirs = socket.socketpair()
    with theirs, subprocess.Popen([sys.executable, "-c", TWO_FORKS], stdin=theirs, stdout=subprocess.PIPE) as server:
        with door:
            for code in (3, 4):
                connection, passed = socket.socketpair()
                with passed:
                    socket.send_fds(door, [b"!"], [passed.fileno()])
                request_fork(connection, {"cwd": "/", "env": {"CODE": str(code)}}, [])
                assert reap_fork(connection) == code
        values = server.stdout.read().split()
    assert len(values) == len(set(values)) == 10


@pytest.mark.parametrize("change", [lambda file: file.write_text("edited = True"), os.unlink])
def test_changed_module_makes_the_code_stale(tmp_path, monkeypatch, change):
    file = tmp_path / "preloaded_library.py"
    file.touch()
    monkeypatch.setitem(sys.modules, file.stem, SimpleNamespace(__file__=str(file)))
    code = LoadedCode()
    assert code.has_changed_since(file.stat().st_mtime_ns)
    os.link(file, tmp_path / "in_another_environment.py")
    file.chmod(0o600)
    assert code.is_current()
    change(file)
    assert not code.is_current()


@pytest.fixture
def preloader(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    link.preloader_directory().parent.mkdir(parents=True)
    preloader = process.Preloader(link.preloader_directory(), LoadedCode(), {})
    with preloader._listener:
        yield preloader


@pytest.mark.parametrize(
    "change",
    [
        lambda patch: patch.setattr(process, "IDLE_LIFE", timedelta(0)),
        lambda patch: patch.setattr(sys, "executable", "/uninstalled/python"),
        lambda _: (link.preloader_directory() / link.SOCKET_FILE).unlink(),
    ],
    ids=["idle", "uninstalled", "deleted"],
)
def test_preloader_ends_when_it_is_of_no_use(preloader, change):
    assert not preloader.should_end()
    with pytest.MonkeyPatch.context() as patch:
        change(patch)
        assert preloader.should_end()


def test_command_does_without_a_preloader_that_hangs_or_was_killed(preloader, monkeypatch):
    monkeypatch.setattr(link, "_REPLY_SECONDS", 0.01)
    assert link.fork_server(0, {}) is None
    preloader._listener.close()
    assert link.fork_server(0, {}) is None


def test_ci_leaves_no_preloader(monkeypatch):
    monkeypatch.setenv("CI", "true")
    assert not may_preload()


@pytest.mark.parametrize(
    ("first", "second", "limits", "is_same"),
    [
        ("0::/app.slice/a.scope", "0::/app.slice/b.scope", {"memory.max": "max", "cpu.max": "max 100000"}, True),
        ("0::/app.slice/a.scope", "0::/app.slice/b.scope", {"memory.max": "1073741824"}, False),
        ("0::/app.slice/a.scope", "0::/app.slice/b.scope", {"cpu.max": "50000 100000"}, False),
        ("0::/app.slice/a.scope", "0::/other.slice/a.scope", {}, False),
        ("0::/app.slice/a.service", "0::/app.slice/b.service", {}, False),
        ("4:memory:/a.scope", "4:memory:/b.scope", {}, False),
    ],
)
def test_only_sibling_scopes_without_budgets_count_as_the_same_cgroup(tmp_path, first, second, limits, is_same):
    for membership in (first, second):
        scope = tmp_path / membership.partition(":/")[2]
        scope.mkdir(parents=True)
        for name, value in limits.items():
            (scope / name).write_text(value)
    assert (describe_cgroup(first, tmp_path) == describe_cgroup(second, tmp_path)) is is_same
