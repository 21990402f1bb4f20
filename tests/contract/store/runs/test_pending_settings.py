"""Only a run's active attempt can move the run's settings to its session."""

from dataclasses import replace

import pytest

from oah.core.options import PENDING_SETTINGS
from tests.support.harnesses.store_driver import fence_of

ENV = {"STAGE": "test"}


@pytest.fixture
def fence(store_driver):
    store_driver.submit(options={PENDING_SETTINGS: {"env": ENV}})
    return fence_of(store_driver.start())


def assert_refused(store, fence):
    assert store.sessions.apply_pending_settings(fence) is None
    assert store.sessions.get_session(fence.session_id, None).env == {}


def test_recovered_attempt_leaves_the_settings_to_its_successor(store, store_driver, fence):
    assert store_driver.recover(store_driver.owner()).applied
    assert_refused(store, fence)
    successor = fence_of(store_driver.start(worker="peer.1"))
    for stale in (fence, replace(successor, attempt=fence.attempt), replace(successor, token=fence.token)):
        assert_refused(store, stale)
    assert store.sessions.apply_pending_settings(successor).env == ENV


def test_settled_attempt_changes_no_settings(store, store_driver, fence):
    store_driver.settle(fence)
    assert_refused(store, fence)


def test_repeated_call_returns_the_changed_session(store, fence):
    assert [store.sessions.apply_pending_settings(fence).env for _ in range(2)] == [ENV, ENV]
