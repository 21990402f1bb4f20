"""Find and close idle sessions."""

from datetime import timedelta

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.core.policy.maintenance.idle_sessions import KeepReason, Verdict
from tests.support import eventually
from tests.support.harnesses.retention import age, age_all, done, prune


def test_last_activity_outlives_the_runs(store_driver, tmp_path):
    done(store_driver, "r1")
    age(store_driver, timedelta(days=400), "sessions.created_at")
    age_all(store_driver, timedelta(days=100))
    assert prune(store_driver, DirectoryBlobs(tmp_path))["runs"] == 1
    sessions = store_driver.store.retention.sessions
    assert list(sessions.find_idle(timedelta(days=101), None)) == []
    [idle] = sessions.find_idle(timedelta(days=99), None)
    assert sessions.close_unchanged(idle)
    assert [each.state for each in sessions.read_sessions(["s1", "missing"])] == ["closed"]


def test_session_that_gets_a_run_meanwhile_stays_open(store_driver):
    age(store_driver, timedelta(days=2), "sessions.created_at")
    sessions = store_driver.store.retention.sessions
    [idle] = sessions.find_idle(timedelta(days=1), None)
    store_driver.submit("s1", "r1")
    assert not sessions.close_unchanged(idle)
    store_driver.settle(store_driver.start("s1"))
    assert not sessions.close_unchanged(idle)


def test_reopened_session_is_not_idle(store_driver):
    age(store_driver, timedelta(days=2), "sessions.created_at")
    sessions = store_driver.store.retention.sessions
    [idle] = sessions.find_idle(timedelta(days=1), None)
    assert sessions.close_unchanged(idle)
    store_driver.store.sessions.reopen_session("s1", None, within=None)
    assert list(sessions.find_idle(timedelta(days=1), None)) == []


@pytest.mark.parametrize(("status", "is_secured"), [("completed", True), ("failed", False)])
def test_diff_that_may_be_from_an_earlier_attempt_secures_nothing(store_driver, status, is_secured):
    done(store_driver, "r1")
    report = '{"session_diff": {"files": 0}}'
    store_driver.behind.query(f"UPDATE runs SET attempt = 2, status = '{status}', report = '{report}'")
    age(store_driver, timedelta(days=400), "sessions.created_at")
    age_all(store_driver, timedelta(days=100))
    [idle] = store_driver.store.retention.sessions.find_idle(timedelta(days=1), None)
    assert (idle.activity.secured_change is not None) is is_secured


@pytest.mark.parametrize(("table", "column"), [("sessions", "home"), ("runs", "report")])
def test_damaged_row_is_not_closed_and_does_not_stop_pruning(store_driver, tmp_path, table, column):
    done(store_driver, "r1")
    age(store_driver, timedelta(days=400), "sessions.created_at")
    age_all(store_driver, timedelta(days=100))
    store_driver.behind.query(f"UPDATE {table} SET {column} = '[1]'")
    assert list(store_driver.store.retention.sessions.find_idle(timedelta(days=1), None)) == []
    assert prune(store_driver, DirectoryBlobs(tmp_path))["runs"] == 1


@pytest.mark.parametrize("change", ["run", "reopening", "upload", "save"])
def test_change_of_a_session_outdates_its_verdict(store_driver, change):
    sessions = store_driver.store.retention.sessions
    age(store_driver, timedelta(days=2), "sessions.created_at")
    [idle] = sessions.find_idle(timedelta(0), None)
    sessions.remember(idle, Verdict(KeepReason.FILES))
    [remembered] = sessions.find_idle(timedelta(0), None)
    assert (remembered, remembered.verdict) == (idle, Verdict(KeepReason.FILES))
    assert list(sessions.find_idle(timedelta(0), None, with_kept=False)) == []
    if change == "run":
        done(store_driver, "r1")
    elif change == "reopening":
        assert sessions.close_unchanged(remembered)
        store_driver.store.sessions.reopen_session("s1", None, within=None)
    else:
        column = "has_uploads = true" if change == "upload" else """home = '{"snapshot": "other"}'"""
        store_driver.behind.query(f"UPDATE sessions SET {column}")
    found = eventually(lambda: list(sessions.find_idle(timedelta(0), None, with_kept=False)))
    assert [each.verdict for each in found] == [None]
