"""Break a worker's program, and the model provider, under a backlog. Redis and the leader fail meanwhile."""

import json
import os
import sys
import tempfile
from collections import Counter
from pathlib import Path

import pytest

from tests.support import eventually
from tests.support.agents import acp_agent
from tests.support.harnesses.scenes import open_outage_harness
from tests.support.servers.servers_redis import RealServer, valkey_binary

pytestmark = pytest.mark.chaos

BACKLOG = 200
WORKERS = ("worker-1", "worker-2", "worker-3")
SLOTS = 2
WORKING = f"#!/bin/sh\nexec {sys.executable} -I -S {acp_agent.__file__}\n"


@pytest.fixture
def programs():
    with tempfile.TemporaryDirectory(prefix="oah-p-") as directory:
        for name in WORKERS:
            program = Path(directory, name, "coder")
            program.parent.mkdir()
            program.write_text(WORKING)
            program.chmod(0o755)
        yield Path(directory)


@pytest.fixture
def scene(postgres_server, programs):
    env = {"OAH_BREAKER_SECONDS": "1800", "OAH_LEASE_SECONDS": "30", "OAH_WORKER__ISOLATION": "off"}
    own = {name: env | {"OAH_WORKER__PATH": f"{programs / name}:{os.defpath}"} for name in (*WORKERS, "controller")}
    profiles = {"coder": 'name = "coder"\nkind = "acp"\nargv = ["coder"]\n'}
    server = RealServer("valkey", valkey_binary())
    with open_outage_harness(postgres_server, server, workers=3, slots=SLOTS, own=own, profiles=profiles) as found:
        yield found


def queue_backlog(scene, prompt):
    client = scene.client
    client.pause("all")
    for _ in range(BACKLOG // 2):
        session = client.create_session("coder")["id"]
        client.submit(session, prompt)
        client.submit(session, prompt)
    client.resume("all")


def await_problem(scene, kind):
    return eventually(lambda: [each for each in scene.client.problems() if each["kind"] == kind], every=1)[0]


def lose_redis_and_the_leader(scene):
    scene.fleet.kill("controller")
    scene.server.client().flushall()
    scene.fleet.restart("controller")
    eventually(scene.epoch, within=120, every=1)


def await_outcomes(scene):
    unfinished = ["queued", "running"]
    eventually(lambda: not scene.client.runs(status=unfinished, limit=1), within=600, every=2)
    runs = scene.client.runs()
    for session in {run["session_id"] for run in runs}:
        second, first = (run for run in runs if run["session_id"] == session)
        assert first["ended_at"] <= second["started_at"]
    return Counter(run["status"] for run in runs)


def test_broken_worker_fails_no_run(scene, programs):
    (programs / "worker-2/coder").write_text("#!/bin/sh\nexit 127\n")
    queue_backlog(scene, "hello")
    assert await_problem(scene, "broken_worker")["culprit"] == "worker-2"
    lose_redis_and_the_leader(scene)
    assert await_outcomes(scene) == {"completed": BACKLOG}


@pytest.mark.parametrize(("status", "kind"), [(401, "rejected_key"), (503, "provider_outage")])
def test_failing_provider_spares_the_backlog(scene, programs, status, kind):
    outage = programs / "outage"
    outage.write_text(f"API error: {status}")
    queue_backlog(scene, json.dumps([["call_provider", str(outage)], ["say", "done"]]))
    eventually(lambda: await_problem(scene, kind)["runs"] == BACKLOG, every=1)
    lose_redis_and_the_leader(scene)
    eventually(lambda: scene.query("SELECT 1 FROM run_attempts WHERE outcome = 'released'"), within=120, every=1)
    eventually(lambda: [pool["load"] for pool in scene.client.pools()] == [0], every=1)
    outage.unlink()
    outcomes = await_outcomes(scene)
    assert outcomes["failed"] <= len(WORKERS) * SLOTS + 5
    assert outcomes["completed"] == BACKLOG - outcomes["failed"]
