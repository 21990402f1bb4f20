"""A single-use worker is killed and starts again on its disk, as a container does after a memory kill."""

import contextlib

import pytest

from tests.support import eventually
from tests.support.arena import open_fleet_harness
from tests.support.small_disks import FIRST, SECOND, WORKERS, complete, disk, restart

pytestmark = pytest.mark.timeout(240)


@contextlib.contextmanager
def interrupted_pool(postgres_server, recovery):
    """Yield a pool whose first pod has restarted during its session's second run. The other pod is cordoned."""
    env = {"OAH_WORKER__SINGLE_USE": "true", "OAH_BLOBS_URL": "database://", "OAH_WORKER__HEARTBEAT_SECONDS": "1"}

    def separate_disks(directory, *_):
        return {each: {"OAH_DATA_DIR": str(directory / each)} for each in WORKERS}

    with open_fleet_harness(postgres_server, env=env, own=separate_disks, recovery=recovery) as arena:
        arena.only(FIRST)
        session = arena.session()
        complete(arena, session, "true")
        run = arena.submit(session, "cat report.txt || { echo hours > report.txt; sleep 200; }")
        eventually((disk(arena, FIRST) / "work" / session / "report.txt").exists, within=60)
        restart(arena, FIRST)
        yield arena, session, run


def test_restarted_pod_saves_the_files_of_its_failed_run_before_it_is_spent(postgres_server):
    with interrupted_pool(postgres_server, "fail") as (arena, session, run):
        client = arena.fleet.client
        assert arena.wait_done(run)[0]["error_code"] == "worker_lost"
        arena.only(SECOND)
        eventually(lambda: "spent" in [each["use"] for each in client.workers()], within=60)
        follow_up = complete(arena, session, "cat report.txt")
        assert (follow_up["result"].strip(), client.run(follow_up["id"])["file_warnings"]) == ("hours", [])
        assert arena.fleet.worker_of(arena.attempts(follow_up["id"])[0]["worker_id"]) == SECOND


def test_restarted_pod_takes_its_recovered_run_without_another_pod(postgres_server):
    with interrupted_pool(postgres_server, "requeue_running") as (arena, _, run):
        [row] = arena.wait_done(run)
        assert (row["status"], row["result"].strip(), row["attempt"]) == ("completed", "hours", 2)
