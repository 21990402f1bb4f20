"""Measure a link in a chain of dependent runs, and what 10,000 waiting dependents cost the leader."""

import statistics
import time
from datetime import datetime
from itertools import batched, pairwise

from benchmarks.deployment import Deployment, deploy
from benchmarks.world import cpu_seconds

LINKS, WAITING, SESSIONS, SAMPLE_SECONDS = 30, 10_000, 200, 20
_LEADER = ("Controller", "PostgreSQL")


def time_link(deployment: Deployment) -> float:
    """Return the median seconds from a run's end to the start of its dependent."""
    client = deployment.client
    sessions = deployment.create_sessions(LINKS + 1)
    chain = [client.submit(sessions[0], "first", delay=3)["id"]]
    for session in sessions[1:]:
        chain.append(client.submit(session, "next", after=chain[-1:])["id"])
    runs = [client.wait(each) for each in chain]
    return statistics.median(
        (
            datetime.fromisoformat(later["started_at"] or "") - datetime.fromisoformat(earlier["ended_at"] or "")
        ).total_seconds()
        for earlier, later in pairwise(runs)
    )


def measure_leader(deployment: Deployment) -> float:
    """Return the share of a core that the controller and PostgreSQL use."""
    pids = [deployment.pids[name] for name in _LEADER]
    time.sleep(5)
    before = cpu_seconds(pids)
    time.sleep(SAMPLE_SECONDS)
    return (cpu_seconds(pids) - before) / SAMPLE_SECONDS


def add_waiting(deployment: Deployment, predecessor: str) -> None:
    """Submit dependents of a run that does not end."""
    sessions = deployment.create_sessions(SESSIONS)
    for numbers in batched(range(WAITING), 200):
        results = deployment.client.submit_many(
            [{"session_id": sessions[each % SESSIONS], "input": "wait", "after": [predecessor]} for each in numbers]
        )
        if refused := [each for each in results if "error" in each]:
            raise RuntimeError(f"a run was rejected: {refused[0]}")


def main() -> None:
    with deploy() as deployment, deployment.worker(4):
        delayed = deployment.client.submit(deployment.create_sessions(1)[0], "later", delay=86_400)["id"]
        link, idle = time_link(deployment), measure_leader(deployment)
        print(f"No other dependents: a link takes {link:.2f} s, and the leader uses {idle:.1%} of a core")
        add_waiting(deployment, delayed)
        link, busy = time_link(deployment), measure_leader(deployment)
        print(f"{WAITING:,} waiting: a link takes {link:.2f} s, and the leader uses {busy - idle:.1%} of a core more")


if __name__ == "__main__":
    main()
