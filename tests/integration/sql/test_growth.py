"""Bound how the pages that PostgreSQL reads grow with the backlog and under another client's old snapshot."""

from contextlib import closing, contextmanager
from datetime import timedelta

import psycopg
import pytest

from oah.adapters.sql.runs import listing, queued_counts
from oah.adapters.sql.store import open_store
from oah.core.model.runs.run import RunStatus
from oah.ports.store.protocol import RunFilter
from tests.support import eventually
from tests.support.harnesses.store_driver import StoreDriver

CLIENTS = """SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
    AND backend_type = 'client backend' AND application_name <> 'snapshot'"""
PAGES = "SELECT heap_blks_hit + heap_blks_read FROM pg_statio_user_tables WHERE relname = 'workspace_counters'"
ROWS = """SELECT seq_tup_read + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes i WHERE i.relid = t.relid)
    FROM pg_stat_user_tables t WHERE relname = 'runs'"""


def await_statistics(database):
    """Wait until a marker is counted. Before version 15, a separate process collects statistics in order, but late."""
    database.query("CREATE TABLE IF NOT EXISTS markers (); INSERT INTO markers DEFAULT VALUES")
    counted = "SELECT 1 FROM pg_stat_user_tables WHERE relname = 'markers'"
    counted += " AND n_tup_ins = (SELECT count(*) FROM markers)"
    eventually(lambda: database.query(counted), within=60, every=0.1)


@contextmanager
def measured(url, statistic, costs):
    """Yield a driver, and append the statistic's increase to `costs`. A backend publishes it when it exits."""
    with closing(open_store(url)) as store:
        store_driver = StoreDriver(store, url)
        store_driver.behind.query("ALTER TABLE runs SET (autovacuum_enabled = false)")
        store_driver.behind.query("ALTER TABLE workspace_counters SET (autovacuum_enabled = false)")
        [(before,)] = store_driver.behind.query(statistic)
        yield store_driver
    eventually(lambda: not store_driver.behind.query(CLIENTS), within=60)
    await_statistics(store_driver.behind)
    costs.append(store_driver.behind.query(statistic)[0][0] - before)


def test_old_snapshot_does_not_make_runs_read_old_counters(postgres_fresh_url, monkeypatch):
    monkeypatch.setattr(queued_counts, "REUSE_SECONDS", 3600)  # Keep the machine's speed out of the result.
    runs, costs = 600, []
    with psycopg.connect(postgres_fresh_url, application_name="snapshot") as other:
        other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM workspaces")
        with measured(postgres_fresh_url, PAGES, costs) as store_driver:
            for session in [store_driver.session(f"s{n}") for n in range(20)] * (runs // 20):
                store_driver.submit(session)
                store_driver.settle(store_driver.start(session))
    store_driver.audit()
    # Each of two updates touches a page three times. Walking the old versions would add pages with every run.
    assert 2 <= costs[0] / runs <= 8


@pytest.mark.parametrize("workspace", [None, "default"])
def test_gauges_and_lists_do_not_read_the_backlog(postgres_fresh_url, workspace):
    costs, backlog = [], 4 * listing.MAX_SORTED_QUEUE
    with measured(postgres_fresh_url, ROWS, []) as store_driver:
        sessions = [store_driver.session(f"s{n}") for n in range(20)]
        store_driver.send(*(store_driver.new(session) for session in sessions * (backlog // 20)))
        store_driver.behind.query("VACUUM ANALYZE")
    with measured(postgres_fresh_url, ROWS, costs) as store_driver:
        counts = store_driver.store.stats.get_counts(workspace, lease=timedelta(seconds=30), ended=False)
        page = store_driver.store.runs.list_runs(
            RunFilter(workspace_id=workspace, status=(RunStatus.QUEUED,), limit=10)
        )
    assert (counts.runs[RunStatus.QUEUED], counts.ready_runs, len(page.items)) == (backlog, backlog, 10)
    assert 10 <= costs[0] <= 200
