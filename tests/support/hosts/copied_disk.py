"""Copy a busy worker's disk to a new host, as a machine image does, and start a worker there."""

import subprocess

from tests.support.hosts.deployment import Deployment
from tests.support.hosts.plan import WORKERS
from tests.support.hosts.workload import Workload, find_violations
from tests.support.waiting import eventually

SETTINGS = {"OAH_STALE_RUN_RECOVERY_STRATEGY": "fail", "OAH_HOMES_MODE": "local"}
SESSIONS = 9


def run(deployment: Deployment, *, keeps_name: bool) -> str:
    """Raise AssertionError if a run fails, executes twice or misses the file of the run before it."""
    work = Workload(*deployment.reach, deployment.directory / "ledger")
    gate = deployment.directory / "gate"
    sessions = [work.open_session() for _ in range(SESSIONS)]
    for session in sessions:
        work.submit(session)
    live = [work.submit(session, pause=f"until [ -e {gate} ]; do sleep 0.2; done") for session in sessions]
    eventually(lambda: all(map(work.find_attempts, live)), within=120, description="the long runs have started")
    original = work.find_attempts(live[0])[0].host

    copy = deployment.hosts["worker-copy"] = deployment.network.add("worker-copy")
    subprocess.run(["cp", "-a", f"{deployment.hosts[original].disk}/.", copy.disk], check=True)
    if keeps_name:
        subprocess.run([*copy.enter, "hostname", original], check=True)
    known = {each["id"] for each in deployment.client.workers()}
    deployment.start(copy.name)

    def is_copy_serving() -> bool:
        return any(each["id"] not in known and each["state"] != "starting" for each in deployment.client.workers())

    eventually(is_copy_serving, within=120, every=0.5, description="the copy serves")
    gate.touch()
    unfinished = "SELECT FROM runs WHERE ended_at IS NULL UNION ALL SELECT FROM session_owners"
    for _ in range(3):  # Without warm agents, the original and its copy compete for each round.
        eventually(lambda: not deployment.sql(unfinished), within=180, every=0.5, description="idle")
        for session in sessions:
            work.submit(session)
    eventually(lambda: not deployment.sql(unfinished), within=180, every=0.5, description="idle")

    violations = list(find_violations(work.read(), work.submitted))
    violations += [f"executed again: {line}" for line in work.read() if line.attempt > 1]
    violations += map(str, deployment.sql("SELECT id, status, error_code FROM runs WHERE status <> 'completed'"))
    violations += [f"{name} ended by itself" for name in deployment.list_crashed()]
    assert not violations, "\n".join(violations)
    return f"{sum(work.submitted.values())} runs on {len(WORKERS) + 1} hosts"
