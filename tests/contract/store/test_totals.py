"""The totals count each ending and each day's usage once, and every leader exports the same values."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.sql.columns import to_us
from oah.adapters.sql.store import open_store
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.dispatch.lane import Lane
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import RunReport
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.core.model.storage.home import FileWarning
from oah.core.policy.maintenance.retention import RetentionKind
from oah.ports.store.protocol import RecoveryAction, Settlement
from oah.services.monitoring.totals import ZERO_SECONDS, TotalsExporter
from tests.support.clock import ManualClock
from tests.support.harnesses.store_driver import StoreDriver, fence_of

ZERO = timedelta(0)


def finish(driver, code=None, session="s1", **report):
    run = driver.submit(session)
    status = RunStatus.FAILED if code else RunStatus.COMPLETED
    outcome = Outcome(status, "", error=code and RunError(code, "failed"), report=RunReport(**report))
    driver.store.attempts.settle([Settlement(fence_of(driver.start(session)), outcome, keep_owner=False)])
    return run.id


def count(driver, *names, pool="default"):
    assert driver.store.totals.advance(margin=ZERO, limit=100)
    amounts = driver.store.totals.read().pools.get(pool, {})
    return [amounts.get(name, 0) for name in names]


def stored(driver, timestamp):
    return to_us(timestamp) if driver.url.startswith("sqlite") else timestamp


def test_endings_are_counted_once_by_kind(store_driver):
    finish(store_driver, file_warnings=(FileWarning("files_lost", "gone"),))
    finish(store_driver, file_warnings=(FileWarning("files_moved", 'a file named "files_lost"'),))
    finish(store_driver, "exit_nonzero")
    finish(store_driver, "spawn_failed")
    store_driver.submit()
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)
    names = ("completed", "task_failed", "platform_failed", "quarantined", "lost_files")
    assert count(store_driver, *names) == count(store_driver, *names) == [2, 1, 2, 1, 1]


def test_waits_fill_cumulative_buckets(store_driver):
    for seconds in (3, 45, 9000):
        run = store_driver.run(finish(store_driver))
        queued_at = stored(store_driver, run.started_at - timedelta(seconds=seconds))
        store_driver.behind.query("UPDATE runs SET queued_at = ? WHERE id = ?", queued_at, run.id)
    store_driver.store.runs.cancel(store_driver.submit().id, None, by="test")
    assert count(store_driver, *(f"started_within_{bound}" for bound in (1, 5, 60, 7200))) == [0, 1, 2, 2]
    assert count(store_driver, "cancelled", "started", "wait_seconds") == pytest.approx([1, 3, 9048])


@pytest.mark.parametrize("counts_between", [False, True])
def test_requeue_and_retention_neither_lose_nor_repeat_an_ending(store_driver, counts_between):
    store = store_driver.store
    run_id = finish(store_driver, "spawn_failed")
    if counts_between:
        count(store_driver)
    store.requeues.requeue(run_id, None, by="test")
    store_driver.settle(store_driver.start())
    if counts_between:
        count(store_driver)
    store.retention.prune(RetentionKind.EVENTS, ZERO, after=None, limit=10)
    assert store.retention.prune_runs([run_id], ZERO) == 1
    assert count(store_driver, "platform_failed", "completed") == [1, 1]
    assert store_driver.behind.query("SELECT * FROM uncounted_endings") == []


def test_two_leaders_share_a_backlog(store_driver):
    for _ in range(12):
        finish(store_driver)
    with ThreadPoolExecutor(2) as leaders:
        assert not any(leaders.map(lambda _: store_driver.store.totals.advance(margin=ZERO, limit=1), range(10)))
    assert count(store_driver, "completed") == [12]


def test_slow_commit_is_not_passed_over(postgres_url):
    with closing(open_store(postgres_url)) as store:
        driver = StoreDriver(store, postgres_url)
        slow = driver.submit(driver.session("slow"))
        with psycopg.connect(postgres_url) as open_write:
            ending = "UPDATE runs SET status = 'completed', ended_at = clock_timestamp() WHERE id = %s"
            open_write.execute(ending, [slow.id])
            finish(driver, session=driver.session())
            count(driver)
        assert count(driver, "completed") == [2]


def test_counting_resumes_after_the_clock_was_set_back(store_driver):
    count(store_driver)
    future = stored(store_driver, datetime.now(UTC) + timedelta(days=1))
    store_driver.behind.query("UPDATE totals_cursor SET runs_until = ?", future)
    count(store_driver)
    finish(store_driver)
    assert count(store_driver, "completed") == [1]


def test_further_pools_share_one_total(store_driver, monkeypatch):
    monkeypatch.setattr("oah.adapters.sql.monitoring.totals.MAX_POOLS", 1)
    for number, pool in enumerate(("default", "a", "b", "default")):
        finish(store_driver, session=store_driver.session(f"p{number}", lane=Lane(pool, "shell")))
        count(store_driver)
    assert count(store_driver, "completed") == count(store_driver, "completed", pool="other") == [2]


def test_usage_stays_whole_when_past_days_are_added_up(store_driver):
    store, query = store_driver.store, store_driver.behind.query
    finish(store_driver, usage=Usage(input_tokens=1, cost_usd=0.5))
    for age, cost, expected in ((9, 2, (11, 2.5)), (5, None, (21, 2.5)), (1, 4, (31, 6.5))):
        day = str(datetime.now(UTC).date() - timedelta(days=age))
        query("INSERT INTO workspace_usage VALUES (?, ?, 'shell', 10, NULL, NULL, ?)", DEFAULT_WORKSPACE, day, cost)
        query("UPDATE totals_cursor SET usage_before = ?", day)
        for _ in range(2):
            usage = store.totals.read().usage["default", "shell"]
            assert (usage.input_tokens, usage.cost_usd) == expected
            count(store_driver)


def test_new_series_starts_at_zero_and_the_next_leader_continues_it(store_driver):
    clock = ManualClock()
    telemetry = PrometheusTelemetry(process="test", version="1")

    def read():
        return (
            telemetry.value("oah_finished_runs_total", pool="default", outcome="completed"),
            telemetry.value("oah_finished_run_wait_seconds_bucket", pool="default", le="+Inf"),
            telemetry.value("oah_usage_cost_usd_total", workspace="default", agent="shell"),
        )

    first, second = (TotalsExporter(store_driver.store.totals, telemetry, clock) for _ in range(2))
    first()
    finish(store_driver, usage=Usage(input_tokens=1, cost_usd=0.25))
    count(store_driver)
    first()
    assert read() == (0, 0, 0)
    clock.seconds += ZERO_SECONDS + 1
    first()
    assert read() == (1, 1, 0.25)
    first.clear()
    assert read() == (None, None, None)
    second()
    assert read() == (1, 1, 0.25)
    store_driver.behind.query("UPDATE workspace_usage SET cost_usd = cost_usd - 1e-15")
    second()
    assert read() == (1, 1, 0.25)
