"""Retention continues until it has caught up, skips sessions without expired events, and reports its backlog."""

from datetime import timedelta

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.sql.maintenance import retention
from oah.adapters.system.clock import SystemClock
from oah.core.policy.maintenance.retention import RetentionKind, compute_pause
from oah.services.maintenance.retention_pace import PacedRetention
from tests.support.harnesses.retention import DAY, age, age_all, build_pruner, done


def count(store_driver, table):
    return store_driver.behind.query(f"SELECT count(*) FROM {table}")[0][0]


def prune_events(store_driver, after=None):
    return store_driver.store.retention.prune(RetentionKind.EVENTS, 14 * DAY, after=after, limit=2)


def test_kinds_take_turns_until_the_backlog_is_gone(store_driver, tmp_path):
    for number in range(7):
        done(store_driver, f"r{number}", store_driver.session(f"t{number}"))
    age_all(store_driver, 32 * DAY)
    telemetry = PrometheusTelemetry(process="test", version="1")
    pruner = build_pruner(store_driver, DirectoryBlobs(tmp_path / "blobs"), window=2, windows=1)
    prune = PacedRetention(pruner, SystemClock(), telemetry, DAY)

    def list_overdue_days():
        return [
            round(telemetry.value("oah_retention_overdue_seconds", what=kind) / 86400) for kind in ("events", "runs")
        ]

    assert prune(lambda: True) < DAY
    assert (count(store_driver, "run_events"), count(store_driver, "runs"), list_overdue_days()) == (15, 5, [18, 2])
    assert [prune(lambda: True) is None for _ in range(3)] == [False, False, True]
    assert (count(store_driver, "run_events"), count(store_driver, "runs"), list_overdue_days()) == (0, 0, [0, 0])


def test_scan_skips_idle_sessions_and_ends_at_the_new_ones(store_driver):
    for number in range(5):
        store_driver.session(f"a{number}")
    done(store_driver, "old", store_driver.session("b"))
    age(store_driver, 15 * DAY, "run_events.at", "sessions.created_at")
    for number in range(6):
        done(store_driver, f"new{number}", store_driver.session(f"c{number}"))
    first = prune_events(store_driver)
    assert (first.count, prune_events(store_driver, first.mark).mark) == (3, None)


def test_scan_passes_old_sessions_that_are_still_in_use(store_driver):
    for name in "abc":
        done(store_driver, name, store_driver.session(name))
    age(store_driver, 15 * DAY, "sessions.created_at")
    age(store_driver, 15 * DAY, "run_events.at", where="session_id = 'c'")
    first = prune_events(store_driver)
    assert first.count == 0
    assert prune_events(store_driver, first.mark).count == 3


def test_one_scan_deletes_a_long_stream(store_driver, monkeypatch):
    monkeypatch.setattr(retention, "MAX_EVENTS_PER_SESSION", 2)
    done(store_driver, "a")
    age(store_driver, 15 * DAY, "run_events.at")
    first = prune_events(store_driver)
    assert (first.count, prune_events(store_driver, first.mark).count) == (2, 1)


@pytest.mark.parametrize(("worked", "has_deleted", "pause"), [(2, True, 2), (2, False, 18), (90, True, 60)])
def test_pause_leaves_time_to_dispatch(worked, has_deleted, pause):
    found = compute_pause(timedelta(seconds=worked), has_deleted=has_deleted, interval=timedelta(minutes=1))
    assert found.total_seconds() == pause
