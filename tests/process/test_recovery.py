"""A real worker is killed. Each recovery policy decides about its runs, and an operator requeues the rest."""

import pytest

from tests.support import eventually

pytestmark = pytest.mark.process

HANGS_ONCE = 'echo "$OAH_ATTEMPT" >> attempts; [ "$OAH_ATTEMPT" -gt 1 ] || { touch hangs; sleep 600; }'
AFTER_THE_KILL = {
    ("fail", "running"): ("failed", "failed"),
    ("fail", "waiting_tool"): ("failed", "failed"),
    ("requeue_running", "running"): ("completed", "requeued"),
    ("requeue_running", "waiting_tool"): ("failed", "quarantined"),
    ("requeue_all", "running"): ("completed", "requeued"),
    ("requeue_all", "waiting_tool"): ("completed", "requeued"),
}
"""The final status and the recovery state of a run, by its strategy and its status at the kill."""


def test_each_policy_decides_after_a_kill_and_a_requeue_completes_the_rest(start_fleet):
    fleet = start_fleet(workers=1, slots=len(AFTER_THE_KILL), lease_seconds=60)
    client = fleet.client

    def start(strategy, status):
        session = client.create_session("exec")["id"]
        run = client.submit(session, HANGS_ONCE, recovery={"strategy": strategy})["id"]
        eventually((fleet.data_dir / "work" / session / "hangs").exists, within=60)
        if status == "waiting_tool":
            client.begin_wait(run, "a tool")
        assert client.run(run)["status"] == status
        return client.run(run)

    def finish(run):
        finished = client.wait(run["id"], timeout=120)
        return finished["status"], finished["recovery"]["state"]

    runs = {case: start(*case) for case in AFTER_THE_KILL}
    fleet.kill("worker-1")
    fleet.restart("worker-1")
    assert {case: finish(run) for case, run in runs.items()} == AFTER_THE_KILL

    for case, run in runs.items():
        if AFTER_THE_KILL[case][0] == "failed":
            assert len(client.attempts(run["id"])) == 1
            assert client.download_file(run["session_id"], "attempts") == b"1\n"
            client.requeue(run["id"])
        assert client.wait(run["id"], timeout=120)["status"] == "completed"
        assert client.download_file(run["session_id"], "attempts") == b"1\n2\n"
