"""A single-use worker serves one session, and is spent only once that session's files are saved."""

import pytest

from oah.bootstrap.protection import require_private_credentials
from oah.errors import InvalidRequest
from oah.settings import Settings
from tests.support import eventually
from tests.support.scripted_agent import ASK, hold, reply


def start_pod(site, disk=None, **settings):
    return site.start_worker(disk, settings={"worker": {"single_use": True, "upload_wait_seconds": 0}, **settings})


def await_use(site, pod, use):
    eventually(lambda: {each.id: each.use for each in site.resources.broker.list_workers()}[pod.id] == use)


def worker_of(site, run):
    assert site.result(run)["status"] == "completed"
    return site.store.runs.list_attempts(run)[-1].worker_id


def test_pod_takes_follow_ups_but_no_second_session_even_after_a_restart(site):
    first = start_pod(site)
    site.run()
    site.open_session()
    other = site.submit()
    site.session = "ses_1"
    assert worker_of(site, site.submit()) == first.id

    first.stop()
    restarted = start_pod(site, "disk1")
    site.client.close_session("ses_1")
    await_use(site, restarted, "spent")
    assert site.status(other) == "queued"
    fresh = start_pod(site)
    assert worker_of(site, other) == fresh.id


def test_follow_up_without_a_warm_agent_leaves_the_spare_fresh(site):
    first = start_pod(site)
    site.agent.will(["touch kept", reply(keep_warm=False)])
    site.run()
    spare = start_pod(site)
    assert worker_of(site, site.submit()) == first.id
    assert spare.context.use == "fresh"


def test_sleeping_run_spends_its_pod_and_completes_in_another(site):
    first = start_pod(site)
    site.agent.will(["touch kept", ASK], "test -e kept")
    run = site.await_sleep(site.submit())
    await_use(site, first, "spent")
    second = start_pod(site)
    site.answer(run, "1")
    assert worker_of(site, run) == second.id


def test_idle_pod_stays_until_its_files_are_saved(site):
    first = start_pod(site)
    site.agent.will(["touch kept", lambda turn: first.blobs.off()], "test -e kept")
    site.run()
    eventually(lambda: site.client.workers()[0]["parked"])
    first.skip(601)
    await_use(site, first, "unsaved")
    first.blobs.on()
    await_use(site, first, "spent")
    second = start_pod(site)
    assert worker_of(site, site.submit()) == second.id


def test_parent_reports_its_child_which_a_fresh_pod_takes_before_older_work(site):
    first = start_pod(site)
    site.agent.will(hold)
    parent = site.submit()
    site.agent.await_hold()
    site.open_session()
    older = site.submit()
    site.open_session()
    child = site.submit(parent_run_id=parent)
    await_use(site, first, "delegating")
    second = start_pod(site)
    assert worker_of(site, child) == second.id
    await_use(site, first, "serving")
    assert site.status(older) == "queued"


def test_agent_needs_isolation_or_a_user_of_its_own():
    worker = {"single_use": True, "isolation": "off"}
    require_private_credentials(Settings(worker=worker | {"agent_uid": 10002}))
    with pytest.raises(InvalidRequest, match="needs isolation"):
        require_private_credentials(Settings(worker=worker))
