"""A single-use worker is killed and starts again on its disk, as a container does after a memory kill."""

import contextlib

import pytest

from tests.support import eventually
from tests.support.harnesses.arena import open_fleet_harness
from tests.support.harnesses.small_disks import FIRST, SECOND, WORKERS, complete, disk, restart

pytestmark = pytest.mark.timeout(240)


def await_spent(arena):
    eventually(lambda: "spent" in [each["use"] for each in arena.fleet.client.workers()], within=60)


@contextlib.contextmanager
def interrupted_pool(postgres_server, recovery, *, has_moved=False):
    """Yield a pool whose first pod has restarted during its first run. The other pod is cordoned.

    The agent takes no checkpoints, so SQL does not know that the session has files in that pod.
    """
    env = {"OAH_WORKER__SINGLE_USE": "true", "OAH_BLOBS_URL": "database://", "OAH_WORKER__HEARTBEAT_SECONDS": "1"}

    def separate_disks(directory, *_):
        return {each: {"OAH_DATA_DIR": str(directory / each)} for each in WORKERS}

    with open_fleet_harness(postgres_server, env=env, own=separate_disks, recovery=recovery) as arena:
        session = arena.session()
        if has_moved:
            arena.only(SECOND)
            complete(arena, session, "echo older > older.txt")
            arena.fleet.client.close_session(session)
            await_spent(arena)
            arena.fleet.client.reopen_session(session)
        arena.only(FIRST)
        run = arena.submit(session, "cat report.txt older.txt || { echo hours > report.txt; sleep 200; }")
        eventually((disk(arena, FIRST) / "work" / session / "report.txt").exists, within=60)
        restart(arena, FIRST)
        yield arena, session, run


def test_restarted_pod_saves_the_files_of_its_failed_run_before_it_is_spent(postgres_server):
    with interrupted_pool(postgres_server, "fail") as (arena, session, run):
        client = arena.fleet.client
        assert arena.wait_done(run)[0]["error_code"] == "worker_lost"
        arena.only(SECOND)
        await_spent(arena)
        follow_up = complete(arena, session, "cat report.txt")
        assert (follow_up["result"].strip(), client.run(follow_up["id"])["file_warnings"]) == ("hours", [])
        assert arena.fleet.worker_of(arena.attempts(follow_up["id"])[0]["worker_id"]) == SECOND


def test_restarted_pod_takes_its_recovered_run_without_another_pod(postgres_server):
    with interrupted_pool(postgres_server, "requeue_running", has_moved=True) as (arena, _, run):
        [row] = arena.wait_done(run)
        assert (row["status"], row["result"].split(), row["attempt"]) == ("completed", ["hours", "older"], 2)
