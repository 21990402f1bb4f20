"""Random graphs of dependent runs end as a model says, while workers and the leader are killed and Redis is flushed."""

import random

import pytest

from oah.testing.fleet import CONTROLLER
from tests.support import eventually

pytestmark = pytest.mark.chaos

RUNS = 48
UNFINISHED = ["queued", "running", "waiting_tool"]


def submit_graph(client, generator, directory):
    """Return the status that the model gives each run, and its predecessors."""
    sessions = [client.create_session("exec", cwd=directory) for _ in range(12)]
    expected, edges = {}, {}
    for _ in range(RUNS):
        after = generator.sample(list(expected)[-10:], min(len(expected), generator.choice((0, 1, 1, 2, 3))))
        fails, action = generator.random() < 0.12, generator.choice(("cancel", "cancel", "run"))
        # The script also fails if a predecessor's line is missing from its results.
        lines = f"test $(wc -l < .oah-attachments/$OAH_RUN_ID/runs.jsonl) = {len(after)}" if after else "true"
        script = f"until [ -e go ]; do sleep 0.1; done; sleep 0.3; {lines} && exit {int(fails)}"
        recovery = {"strategy": "requeue_all", "max_attempts": 50}
        run = client.submit(generator.choice(sessions), script, after=after, after_failure=action, recovery=recovery)
        is_cancelled = action == "cancel" and any(expected[each] != "completed" for each in after)
        expected[run["id"]] = "cancelled" if is_cancelled else "failed" if fails else "completed"
        edges[run["id"]] = after
    return expected, edges


@pytest.mark.parametrize("seed", [1, *(pytest.param(each, marks=pytest.mark.release) for each in (2, 3, 4))])
def test_each_run_of_a_random_graph_ends_as_the_model_says(start_fleet, postgres_url, valkey_server, tmp_path, seed):
    valkey_server.reset()
    generator = random.Random(seed)
    fleet = start_fleet(workers=2, database_url=postgres_url, redis_url=valkey_server.url)
    client = fleet.client
    expected, edges = submit_graph(client, generator, tmp_path)
    (tmp_path / "go").touch()
    faults = [0, 1, CONTROLLER, "flush", "flush"]
    generator.shuffle(faults)
    for number, fault in enumerate(faults, 1):
        left = RUNS - number * RUNS // (len(faults) + 2)
        eventually(lambda left=left: len(client.runs(status=UNFINISHED)) <= left, within=120, every=0.1)
        if fault == "flush":
            valkey_server.client().flushall()
        else:
            fleet.kill(fault)
            fleet.restart(fault)
    eventually(lambda: not client.runs(status=UNFINISHED), within=180, every=0.2)

    runs = {each["id"]: each for each in client.runs()}
    assert {run_id: run["status"] for run_id, run in runs.items()} == expected
    for run_id, after in edges.items():
        attempts = client.attempts(run_id)
        assert bool(attempts) == (expected[run_id] != "cancelled")
        assert [each["reason"] for each in attempts if each["reason"] not in ("recovered", "released")] in (
            [],
            ["first"],
        )
        assert all(runs[each]["ended_at"] <= attempt["started_at"] for each in after for attempt in attempts)
    assert valkey_server.client().keys("oah:*:due") == []
