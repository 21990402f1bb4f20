"""Test the list of problems on both databases."""

from contextlib import closing
from datetime import timedelta

import pytest

from oah.core.model.runs.run import RunStatus
from oah.ports.store.protocol import RecoveryAction
from oah.ports.store.types import OutputChunk
from oah.services.monitoring.problems import list_problems
from tests.support.harnesses.store_driver import fence_of
from tests.support.servers.servers_redis import FakeServer


@pytest.fixture
def find(store_driver):
    def find(workspace=None):
        found = list_problems(store_driver.store, broker, workspace, lease=timedelta(hours=1), features=())
        return [(each.kind, each.culprit, each.runs) for each in found if each.culprit]

    with closing(FakeServer().broker()) as broker:
        yield find


def test_silence_is_a_problem_until_the_next_output(store_driver, find):
    store_driver.submit()
    started = store_driver.start()
    assert find() == []
    age = 660_000_000 if store_driver.url.startswith("sqlite") else timedelta(minutes=11)
    store_driver.behind.query("UPDATE runs SET started_at = started_at - ?", age)
    store_driver.behind.query("UPDATE run_events SET at = at - ?", age)
    assert (find(), find("other")) == ([("silent_runs", "shell", 1)], [])
    store_driver.store.agent_steps.record([OutputChunk(fence_of(started), "working")])
    assert find() == []


def test_failures_and_quarantine_are_problems_until_the_requeue(store_driver, find):
    runs = [store_driver.submit().id for _ in range(6)]
    for _ in range(5):
        store_driver.settle(store_driver.start(), RunStatus.FAILED)
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)
    assert (find(), find("other")) == ([("failing_pool", "default", 5), ("quarantine", "default", 1)], [])
    store_driver.store.requeues.requeue_runs(runs, None, by="test")
    assert find() == []
