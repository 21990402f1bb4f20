"""Test that a worker's own fault neither fails a run nor uses one of its recovery attempts."""

import threading

from oah.errors import Unavailable
from tests.support import eventually

WRONG = {"secrets_key": "wrong-key-" * 4}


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
