"""The helper processes of an idle stack use no CPU, with each sandbox mechanism and after each kind of driver.

The kernel counts each time that a process leaves a processor. One that sleeps and keeps its count has done no work.
"""

from typing import get_args

import psutil
import pytest

from oah.core.dialogue.config.profile import Kind
from oah.ports.sandbox import Mechanism
from oah.testing.profiles import install_testing_agents
from oah.testing.stand_in import install_stand_in
from tests.support import eventually
from tests.support.harnesses.privileges import MECHANISMS, starter
from tests.support.samples.git_repos import create_repository

AGENTS = {
    Kind.NOOP: "noop",
    Kind.MARKER: "shell",
    Kind.COMMAND: "exec",
    Kind.SCREEN: "inky",
    Kind.HEADLESS: "one-turn",
    Kind.ACP: "stand-in",
}
ONE_TURN = """
name = "one-turn"
kind = "headless"
argv = ["sh"]
headless.argv = ["sh", "-c", "{input}"]
screen.composer.start = "^> "
"""
HOST_TICKS = 3


def list_helpers(worker):
    """Return the PTY host, which has a timer, and the inits, launchers and file servers, which have none."""
    helpers = [each for each in worker.children(recursive=True) if "oah.adapters.agents.host" in str(each.cmdline())]
    [host] = (each for each in helpers if each.ppid() == worker.pid and "host.main" in str(each.cmdline()))
    return host, [each for each in helpers if each != host]


def read_activity(processes):
    return [(each.pid, each.status(), each.num_ctx_switches()) for each in processes]


def is_at_rest(worker):
    """Return whether the PTY host goes to sleep several times, while no other helper wakes."""
    try:
        host, others = list_helpers(worker)
        before = read_activity(others)
        sleeps = host.num_ctx_switches().voluntary + HOST_TICKS
        eventually(lambda: host.num_ctx_switches().voluntary >= sleeps, description="the PTY host sleeps")
        assert read_activity(others) == before
    except psutil.NoSuchProcess:  # A file server ends by itself.
        return False
    return {status for _, status, _ in before} == {psutil.STATUS_SLEEPING}


@pytest.mark.parametrize("mechanism", get_args(Mechanism.__value__))
def test_no_helper_works_while_the_stack_is_idle(mechanism, short_tmp, start_fleet):
    prefix, env = MECHANISMS[mechanism]
    install_testing_agents(short_tmp / "d")
    install_stand_in(short_tmp / "d", "stand-in")
    (short_tmp / "d/agents.d/one-turn.toml").write_text(ONE_TURN)
    project = create_repository(short_tmp / "p", {"a.txt": b"one\n"})  # Its diffs leave a launcher behind.
    fleet = start_fleet(workers=1, lease_seconds=30, ready_within=120, env=env, starter=starter(prefix))
    client = fleet.client
    for kind in Kind:
        session = client.create_session(AGENTS[kind], cwd=str(project))["id"]
        client.execute("echo done", session=session, timeout=120, check=True)

    [worker] = client.workers()
    assert worker["protection"]["isolation"] == mechanism
    eventually(lambda: is_at_rest(psutil.Process(worker["pid"])), within=20)
