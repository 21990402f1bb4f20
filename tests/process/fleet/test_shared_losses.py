"""Lose all workers twice under long runs, which must all resume each time."""

import time
from contextlib import ExitStack

import pytest

from tests.support.harnesses.arena import open_fleet_harness
from tests.support.harnesses.scenes import create_store_proxies

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

SMALL = {"workers": 2, "slots": 4, "lease_seconds": 12}
LARGE = {"workers": 8, "slots": 25, "lease_seconds": 30}


class Drill:
    """A full pool whose workers reach the stores through one pair of proxies."""

    def __init__(self, stack, postgres_server, size):
        self.names = [f"worker-{number + 1}" for number in range(size["workers"])]

        def connect(directory, url, redis):
            self.network = create_store_proxies(directory / "net", redis, url, stack)
            self.network.heal()
            return dict.fromkeys(self.names, self.network.env)

        env = {"OAH_WORKER__ISOLATION": "off", "OAH_WORKER__PRESSURE__LOAD": "0"}
        self.arena = arena = stack.enter_context(open_fleet_harness(postgres_server, own=connect, env=env, **size))
        sessions = [arena.session() for _ in range(size["workers"] * size["slots"])]
        # A second agent of one session would find the lock taken, and fail its run.
        self.runs = arena.submit_all([(each, f"flock -n {arena.ledger}.{each} sleep 3600") for each in sessions])
        stack.callback(arena.fleet.client.cancel_many, self.runs)
        self.await_all("status = 'running'")

    def count(self, condition):
        return self.arena.sql(f"SELECT count(*) FROM runs WHERE {condition}")[0]["count"]

    def await_all(self, condition):
        self.arena.wait(lambda: self.count(condition) == len(self.runs), within=120, description=condition)

    def lose(self, fault, number):
        """Lose all workers. After `restart`, each recovers its own runs, and otherwise the leader does."""
        if fault == "cut":
            self.network.stall()
        for name in self.names if fault != "cut" else ():
            self.arena.fleet.kill(name)
        if fault != "restart":
            self.await_all(f"recovery_attempts = {number}")
        self.network.heal()
        for name in self.names if fault != "cut" else ():
            self.arena.fleet.restart(name)


def in_release(*values):
    return pytest.param(*values, marks=pytest.mark.release)


@pytest.mark.parametrize(
    ("faults", "size"),
    [
        ("restart cut", SMALL),
        in_release("cut cut cut", SMALL),
        *(in_release(each, LARGE) for each in ("kill kill", "cut cut", "kill cut", "restart restart")),
    ],
)
def test_all_runs_resume_after_each_shared_loss(postgres_server, record_property, faults, size):
    with ExitStack() as stack:
        drill = Drill(stack, postgres_server, size)
        for number, fault in enumerate(faults.split(), 1):
            began = time.monotonic()
            drill.lose(fault, number)
            drill.await_all(f"status = 'running' AND recovery_attempts = {number}")
            record_property(f"seconds to resume after loss {number}", round(time.monotonic() - began))
        drill.await_all("status = 'running' AND recovery ->> 'suspect' = 'false'")
        assert drill.count(f"attempt = {len(faults.split()) + 1}") == len(drill.runs)
