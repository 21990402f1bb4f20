"""Test that a worker's own fault neither fails a run nor uses one of its recovery attempts."""

import threading
from datetime import timedelta

import pytest

from oah.errors import Unavailable
from tests.support import eventually

WRONG = {"secrets_key": "wrong-key-" * 4}


@pytest.mark.release
@pytest.mark.expensive
def test_worker_with_the_wrong_key_leaves_the_run_to_one_that_has_it(site):
    site.client.set_secret("DB", "a-password")
    site.open_session(env={"DB": {"secret": "DB"}})
    right = site.start_worker()
    right.broker.broken |= {"claim", "wait"}
    wrong = site.start_worker(settings=WRONG, checks=True)
    run = site.submit()
    eventually(lambda: "secrets" in site.client.worker(wrong.id)["pressure"], within=20)
    right.broker.on()
    assert (site.result(run)["status"], site.client.run(run)["recovery_attempts"]) == ("completed", 0)
    assert "OAH_SECRETS_KEY" in str(wrong.process.unready_reasons())
    right.stop()
    assert site.run()["code"] == "secrets_key_wrong"


def test_attempt_outlasts_a_refused_connection_at_each_of_its_queries(site):
    refused = set()

    def refuse_once(name, method):
        def call(*arguments, **options):
            if threading.current_thread().name.startswith("slot") and name not in refused:
                refused.add(name)
                raise Unavailable("too many clients")
            return method(*arguments, **options)

        return call

    site.client.set_secret("DB", "a-password")
    site.client.set_repository("app", **site.repository())
    site.open_session(env={"DB": {"secret": "DB"}}, repository={"name": "app"})
    site.start_worker(wrap_store=refuse_once)
    result = site.run()
    assert (result["status"], site.client.run(result["id"])["recovery_attempts"]) == ("completed", 0)
    assert len(refused) > 2


def test_worker_without_the_blob_store_returns_a_run_that_it_cannot_restore(site):
    site.start_worker()
    site.agent.will("echo kept > file")
    site.run()
    site.worker.drain()
    site.worker.stop()
    cut_off = site.start_worker(checks=True)
    cut_off.blobs.off()
    site.agent.will("grep -q kept file")
    run = site.submit()
    eventually(lambda: (found := site.store.runs.get_run(run, None)).attempt == 1 and found.status == "queued")
    assert cut_off.process.dispatch.failed_checks()
    site.start_worker()
    result = site.result(run)
    assert (result["status"], result["file_warnings"]) == ("completed", [])


def test_warm_session_leaves_a_worker_without_the_blob_store_only_for_a_healthy_peer(site):
    cut_off = site.start_worker(checks=True)
    site.agent.will("echo kept > file")
    site.run()
    cut_off.blobs.off()
    cut_off.context.preflight.check()
    site.agent.will("grep -q kept file")
    run = site.submit()
    cut_off.context.preflight.interval = timedelta(milliseconds=50)
    eventually(cut_off.context.preflight.have_peers_checked_blobs)
    cut_off.broker.calls.clear()
    eventually(lambda: cut_off.broker.calls.count("list_workers") > 1)
    assert site.store.owners.get_owners([site.session])
    site.start_worker()
    assert site.result(run)["status"] == "completed"
