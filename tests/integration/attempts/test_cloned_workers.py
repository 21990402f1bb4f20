"""Copy a running worker's disk to a second host, as a machine image does, and start a worker there."""

import shutil
from datetime import timedelta

import pytest

from oah.core.policy.monitoring import clones
from tests.support import eventually
from tests.support.agents.scripted_agent import hold

pytestmark = pytest.mark.expensive

OPTIONS = {"settings": {"homes_mode": "local", "lease_seconds": 12}, "rules": {"parked": 0}}
"""Without warm agents, a session does not stay with its worker."""


def start_copy(site, original, name):
    shutil.copytree(original.disk, site.root / "copy", symlinks=True)
    return site.start_worker("copy", name=name, **OPTIONS)


def run_only_on(site, worker, others, action):
    """Run an action in the current session on one worker."""
    for each in others:
        each.broker.broken |= {"claim", "wait"}
    worker.broker.on()
    site.agent.will(action)
    run = site.submit()
    result = site.result(run)
    assert (result["status"], site.store.runs.list_attempts(run)[-1].worker_id) == ("completed", worker.id)
    worker.await_empty()


@pytest.mark.release
@pytest.mark.parametrize("name", ["worker", "other"])
def test_copy_of_a_running_worker_takes_no_run_and_loses_no_file(site, name, monkeypatch):
    def wait(turn):
        return hold(turn, within=60)

    original = site.start_worker("original", name="worker", **OPTIONS)
    site.open_session()
    run_only_on(site, original, [], "echo A >> lines")
    busy = site.client.create_session("claude-code-acp")["id"]
    site.agent.will(wait)
    live = site.client.submit(busy, "Work.", recovery={"strategy": "fail"})["id"]
    site.agent.await_hold()

    copy = start_copy(site, original, name)
    assert [site.client.run(live)[each] for each in ("status", "attempt", "worker_id")] == ["running", 1, original.id]
    site.client.cancel(live)
    site.result(live)

    run_only_on(site, copy, [original], "echo B >> lines")
    run_only_on(site, original, [copy], 'echo C >> lines; [ "$(cat lines | xargs)" = "A B C" ]')
    run_only_on(site, copy, [original], '[ "$(cat lines | xargs)" = "A B C" ]')

    monkeypatch.setattr(clones, "OVERLAP", timedelta(0))
    [problem] = eventually(lambda: [each for each in site.client.problems() if each["cause"] == "copied_disk"])
    assert problem["commands"] == [f"oah worker drain {copy.id}"]


def test_workers_that_share_a_disk_are_no_copies(site):
    workers = [site.start_worker("shared") for _ in range(2)]
    eventually(lambda: {each.start_stamp for each in site.resources.broker.list_workers()} == {workers[1].id})


def test_moved_disk_recovers_the_runs_of_a_silent_process_before_its_leases_expire(site):
    original = site.start_worker("original", name="worker", **OPTIONS)
    site.agent.will(lambda turn: original.halt(lambda: None))
    run = site.submit()
    eventually(lambda: original.store.error)
    start_copy(site, original, "worker")
    assert site.result(run)["status"] == "completed"
    assert site.client.run(run)["recovery"]["reason"] == "worker_restarted"


@pytest.mark.parametrize("is_copy", [False, True], ids=["restart", "copy"])
def test_only_a_restart_ends_the_heartbeat_of_the_earlier_process(site, is_copy):
    broker = site.resources.broker
    original = site.start_worker("original", name="worker", **OPTIONS)
    [report] = eventually(lambda: broker.find_workers(original.id))
    original.close()
    broker.heartbeat(report, ttl=timedelta(hours=1))  # A killed process leaves its report behind.
    later = start_copy(site, original, "worker") if is_copy else site.start_worker("original", name="worker", **OPTIONS)
    assert site.run()["status"] == "completed"
    assert {each.id for each in broker.list_workers()} - {later.id} == ({original.id} if is_copy else set())
