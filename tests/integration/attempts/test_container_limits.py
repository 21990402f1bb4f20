"""A worker near its container's limits stops one session and spares the others. `Kernel` imitates the machine."""

import math
from datetime import timedelta

import pytest

from oah.core.model.fleet.resources import SessionLoad
from oah.core.policy.fleet.container_limits import DISK_FULL_WARNING, Limited, Supply
from oah.ports.resources import AttemptMeter
from oah.worker.capacity import container_guard
from tests.support import eventually
from tests.support.agents.scripted_agent import hold

MIB = 2**20


class Kernel:
    """Has 2 GiB of memory, 1,024 tasks and a disk of 16 MiB."""

    def __init__(self, agents):
        self._agents = agents
        self._meters = {}
        self.used = {}
        self.free_disk = 16 * MIB
        self.disk_reads = 0
        self.oom_kills = 0
        self.killed = []
        self.exits_slowly = False
        self.memory_reads = 0

    def begin(self, session_id, limits):
        self._meters[session_id] = AttemptMeter(limits)
        self.used[session_id] = SessionLoad(300 * MIB, 2, 100)
        return self._meters[session_id]

    def end(self, session_id):
        del self._meters[session_id]

    def meters(self):
        return dict(self._meters)

    def loads(self):
        return dict(self.used)

    measure = loads

    def kill(self, session_id, violation=None):
        self.killed.append(session_id)
        if not self.exits_slowly:
            del self.used[session_id]
        if violation:
            self._meters[session_id].violation = violation
        for program in list(self._agents.programs):
            if program.spec.session_id == session_id:
                program.close(timedelta(0))

    def memory(self):
        self.memory_reads += 1
        return Supply(Limited.MEMORY, 2048 * MIB - sum(each.memory_bytes for each in self.loads().values()), 2048 * MIB)

    def processes(self):
        return Supply(Limited.PROCESSES, 1024 - sum(each.threads for each in self.loads().values()), 1024)

    def disk(self):
        self.disk_reads += 1
        return Supply(Limited.DISK, self.free_disk, 16 * MIB)

    def leave_disk_space(self, mebibytes):
        self.free_disk = mebibytes * MIB
        reads = self.disk_reads
        eventually(lambda: self.disk_reads >= reads + 2)

    def count_oom_kills(self):
        return self.oom_kills


@pytest.fixture
def kernel(site):
    kernel = Kernel(site.agent)
    site.start_worker(resources=kernel, container=kernel)
    return kernel


def start_working(site):
    site.open_session()
    site.agent.will(hold)
    return site.submit(), site.agent.await_hold()


def finish(site, run, turn):
    turn.released = True
    return site.result(run)


@pytest.mark.parametrize(
    ("load", "code"), [(SessionLoad(1700 * MIB, 24, 24), "memory_limit"), (SessionLoad(MIB, 1, 900), "process_limit")]
)
def test_idle_agents_go_first_and_then_only_the_largest_session(site, kernel, load, code):
    site.run()
    eventually(lambda: site.client.workers()[0]["parked"])
    bystander = start_working(site)
    build, _ = start_working(site)
    kernel.used["ses_3"] = load
    assert site.result(build)["code"] == code
    assert finish(site, *bystander)["status"] == "completed"
    assert kernel.killed == ["ses_1", "ses_3"]
    site.session = "ses_1"
    assert site.run()["status"] == "completed"


def test_nothing_else_is_stopped_while_the_largest_session_exits(site, kernel, monkeypatch):
    bystander = start_working(site)
    build, _ = start_working(site)
    monkeypatch.setattr(container_guard, "_EXIT_SECONDS", math.inf)  # A slow machine must not use up this time.
    kernel.exits_slowly = True
    kernel.used["ses_2"] = SessionLoad(1700 * MIB, 24, 24)
    assert site.result(build)["code"] == "memory_limit"
    kernel.used = {"ses_1": SessionLoad(1100 * MIB, 2, 100), "ses_2": SessionLoad(900 * MIB, 1, 1)}
    reads = kernel.memory_reads
    eventually(lambda: kernel.memory_reads >= reads + 4)
    assert kernel.killed == ["ses_2"]
    assert finish(site, *bystander)["status"] == "completed"


def test_growing_session_is_stopped_and_a_larger_one_learns_of_the_full_disk(site, kernel):
    bystander, large = start_working(site)
    large.call_tool("head -c 6M /dev/urandom > data")
    build, growing = start_working(site)
    kernel.leave_disk_space(6)
    growing.call_tool("head -c 3M /dev/urandom > data")
    kernel.leave_disk_space(3)
    assert site.result(build)["code"] == "disk_limit"
    kernel.leave_disk_space(0)
    result = finish(site, bystander, large)
    assert (result["status"], result["warnings"]) == ("completed", [DISK_FULL_WARNING])


def test_kernel_kill_recovers_a_bystander_and_fails_the_largest_session(site, kernel):
    bystander, _ = start_working(site)
    build, _ = start_working(site)
    kernel.meters()["ses_2"].peak_memory_bytes = 1700 * MIB
    kernel.oom_kills = 2
    kernel.kill("ses_1")
    kernel.kill("ses_2")
    assert site.result(build)["code"] == "memory_limit"
    assert site.result(bystander)["status"] == "completed"
    assert site.store.runs.get_run(bystander, None).recovery_attempts == 1
