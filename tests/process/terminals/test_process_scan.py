"""Test that repeated scans of /proc read only the processes that can matter."""

import os
import subprocess

import pytest

from oah.adapters.agents.host import tree
from tests.support import eventually

pytestmark = pytest.mark.process


@pytest.fixture
def processes():
    started = [subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) for _ in range(10)]
    yield started
    for process in started:
        process.communicate()


def test_unrelated_processes_are_read_once_and_members_every_time(processes, monkeypatch):
    member, *others = processes
    scanner, agent = tree.Scanner(os.getsid(0)), tree.Tree(member.pid, tree.start_time(member.pid), 0)
    assert [each.alive for each in scanner.members([agent])[0]] == [True]
    member.kill()
    eventually(lambda: not tree.read_process(member.pid).alive)
    read, original = [], tree.read_process
    monkeypatch.setattr(tree, "read_process", lambda pid: read.append(pid) or original(pid))

    assert [each.alive for each in scanner.members([agent])[0]] == [False]
    assert not {other.pid for other in others} & set(read)
