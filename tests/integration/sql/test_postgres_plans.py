"""Test that hot statements use indexes regardless of backlog, even with stale plans.

Statements are prepared on empty or nearly empty, analysed tables and executed after a burst without another
ANALYZE. Cost is measured in pages touched.
"""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from psycopg import ClientCursor
from sqlalchemy import create_engine, text

from oah.adapters.sql.db.statements import RunRow, SettleRow
from oah.adapters.sql.monitoring import stats as counts
from oah.adapters.sql.monitoring import wait_reasons as waits
from oah.adapters.sql.postgres import connections, execution, submit
from oah.adapters.sql.postgres.connections import BoundedConnection, Connector
from oah.adapters.sql.recovery import queued_sessions as queues
from oah.adapters.sql.runs import timeouts as limits
from oah.adapters.sql.store import open_store
from oah.core.model.runs.run import RunClass
from tests.support import eventually
from tests.support.checks.query_plans import nodes, pages
from tests.support.harnesses.store_driver import EPOCH, StoreDriver

pytestmark = pytest.mark.expensive

SESSIONS = 40
BURST = 250
"""Runs per session after the burst, for 10,000 in total."""

OBVIOUS_START = execution.START.replace(
    "WHERE r.id = ANY(ARRAY[p.id]) AND (r.status, r.deferred) IS NOT DISTINCT FROM (p.status, p.deferred)",
    "WHERE r.id = p.id AND r.status = 'queued' AND NOT r.deferred",
)


def hot(sessions: list[str], runs: list[str]) -> dict[str, tuple[str, dict[str, Any]]]:
    """Return each hot statement with arguments for these sessions and runs."""
    n = len(sessions)
    claims = {"session_id": sessions, "token": ["t"] * n, "suspect_place": [True] * n, "held": [None] * n}
    start = {**claims, "place": ["here"] * n, "worker": "w", "epoch": EPOCH, "part": 0}
    fenced = {"session_id": sessions, "run_id": runs, "attempt": [1] * n, "token": ["t"] * n, "part": 0}
    settle = {name: ["x"] * n for name in SettleRow._fields} | fenced
    settle |= {"status": ["completed"] * n, "exit_code": [0] * n, "keep_owner": [False] * n, "data": ["{}"] * n}
    new = {name: [None] * n for name in RunRow._fields}
    new |= {"id": [f"new-{s}" for s in sessions], "session_id": sessions, "workspace_id": ["default"] * n}
    new |= {"position": [10**6] * n, "number": [10**6] * n, "run_class": ["interactive"] * n, "class_rank": [0] * n}
    new |= {"input": ["x"] * n, "metadata": ["{}"] * n, "max_retries": [0] * n, "data": ["{}"] * n}
    new |= {"order_mode": ["strict"] * n, "priority": [0] * n}
    return {
        "lock_only": (execution.LOCK_ONLY, {"sessions": sessions}),
        "start": (execution.START, start),
        "not_started": (execution.NOT_STARTED, {"sessions": sessions}),
        "settle": (execution.SETTLE, settle),
        "look": (execution.QUEUE_STATE, {"sessions": sessions}),
        "heard": (execution.MARK_ENQUEUED, {"runs": runs, "epoch": EPOCH}),
        "active": (execution.ACTIVE_SESSIONS, {"sessions": sessions}),
        "drop": (execution.DROP_OWNERS, {"sessions": sessions, "tokens": ["t"] * n, "worker": "w"}),
        "lock_for_submit": (submit.LOCK_FOR_SUBMIT, {"sessions": sessions}),
        "parents": (submit.PARENTS, {"runs": runs}),
        "submit": (submit.INSERT, {**new, "part": 0}),
        "mark": (connections.MARK, {"sessions": sessions, "tokens": ["t"] * n, "worker": "w"}),
        "signals": (connections.SIGNALS, {"sessions": sessions, "tokens": ["t"] * n}),
        "obvious": (OBVIOUS_START, start),
    }


class Planned:
    """A connection whose statements were prepared before the burst."""

    def __init__(self, connection: BoundedConnection) -> None:
        self.connection = connection
        self.names: dict[str, list[str]] = {}
        for name, (statement, _) in hot(["-"], ["-"]).items():
            order: list[str] = []

            def numbered(match: re.Match[str], order: list[str] = order) -> str:
                if match[1] not in order:
                    order.append(match[1])
                return f"${order.index(match[1]) + 1}"

            connection.execute(f"PREPARE {name} AS " + re.sub(r"%\((\w+)\)s", numbered, statement), prepare=False)
            self.names[name] = order
        for name in self.names:
            self.explain(name, ["-"], ["-"], options="FORMAT JSON")  # Cache the generic plan.

    def explain(
        self, name: str, sessions: list[str], runs: list[str], *, options: str = "ANALYZE, BUFFERS, FORMAT JSON"
    ) -> dict[str, Any]:
        """Execute the statement, roll back and return its plan with statistics."""
        _, arguments = hot(sessions, runs)[name]
        values = [arguments[argument] for argument in self.names[name]]
        holes = ", ".join(["%s"] * len(values))
        with self.connection.transaction(force_rollback=True):
            statement = f"EXPLAIN ({options}) EXECUTE {name}({holes})"
            with ClientCursor(self.connection) as cursor:
                found = cursor.execute(statement, values).fetchone()
        assert found is not None
        plan: dict[str, Any] = found[0][0]["Plan"]
        return plan


def walked(plan: dict[str, Any]) -> int:
    """Return the most rows filtered out by one scan."""
    return max(int(node.get("Rows Removed by Filter", 0) * node["Actual Loops"]) for node in nodes(plan))


@pytest.fixture(scope="module", params=[0, 80], ids=["empty", "nearly-empty"])
def plan_costs(
    request: pytest.FixtureRequest, postgres_server: Any
) -> Iterator[dict[str, tuple[dict[str, Any], dict[str, Any]]]]:
    """Return each statement's executed plan before and after the burst."""
    name = postgres_server.create()
    url = postgres_server.url(name)
    store_driver = StoreDriver(open_store(url), url)
    early = [f"early-{n}" for n in range(request.param)]
    for session in early:
        store_driver.session(session)
    store_driver.send(*map(store_driver.new, early))
    for session in early:
        store_driver.settle(store_driver.start(session))
    with postgres_server.connect(name) as connection:
        connection.execute("ANALYZE")
    connection = Connector(url).open_hot()
    connection.autocommit = True
    planned = Planned(connection)
    sessions = [f"s{n:02}" for n in range(SESSIONS)]
    for session in sessions:
        store_driver.session(session)
        store_driver.submit(session, f"{session}-0000", run_class=RunClass.BACKGROUND)
    few = {k: planned.explain(k, sessions[::10], [f"{s}-0000" for s in sessions[::10]]) for k in planned.names}
    for n in range(1, BURST):
        store_driver.send(*(store_driver.new(session, f"{session}-{n:04}") for session in sessions))
    for n in range(SESSIONS):  # A probe for one session's active run must not read those of the others.
        store_driver.session(f"busy-{n}")
        store_driver.submit(f"busy-{n}")
        store_driver.start(f"busy-{n}")
    many = {k: planned.explain(k, sessions[::10], [f"{s}-0000" for s in sessions[::10]]) for k in planned.names}
    yield {k: (few[k], many[k]) for k in planned.names}
    store_driver.store.close()
    connection.close()
    postgres_server.drop(name)


@pytest.mark.parametrize("name", [name for name in hot([], []) if name != "obvious"])
def test_stale_plans_touch_bounded_pages_after_burst(
    plan_costs: dict[str, tuple[dict[str, Any], dict[str, Any]]], name: str
) -> None:
    few, many = plan_costs[name]
    assert not [node for node in nodes(many) if node["Node Type"] == "Seq Scan"]
    assert "ix_runs_workspace_id_status" not in {node.get("Index Name") for node in nodes(many)}
    assert walked(many) <= 8
    # An index of 10,000 runs is one or two levels deeper than an index of 40.
    assert pages(many) <= 2 * pages(few) + 60, (pages(few), pages(many))


def test_naive_start_query_exceeds_page_limit(plan_costs: dict[str, tuple[dict[str, Any], dict[str, Any]]]) -> None:
    """Negative control: this plan scans all queued runs."""
    few, many = plan_costs["obvious"]
    assert pages(many) > 3 * pages(few) + 60, (pages(few), pages(many))


def test_the_walk_over_sessions_probes_once_per_session(postgres_fresh_url: str) -> None:
    """Reconciliation cost depends on page size and is independent of backlog."""
    store_driver = StoreDriver(open_store(postgres_fresh_url), postgres_fresh_url)
    for n in range(100):
        store_driver.session(f"s{n:03}")
    for _ in range(20):
        store_driver.send(*(store_driver.new(f"s{n:03}") for n in range(100)))
    engine = create_engine(postgres_fresh_url.replace("postgresql://", "postgresql+psycopg://"))
    with engine.connect() as connection:
        connection.execute(text("SET enable_seqscan = off"))
        connection.execute(text("SET enable_sort = off"))
        explained = text("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) " + queues.SESSION_SKIP_SCAN.text)
        plan = connection.execute(explained, {"after": "", "limit": 10}).scalar_one()[0]["Plan"]
    engine.dispose()
    store_driver.store.close()
    assert walked(plan) <= 10
    assert pages(plan) <= 10 * 8


def test_diagnosis_reads_only_old_runs(postgres_fresh_url: str) -> None:
    """Only three of 2,000 queued runs are old enough to be read."""
    store_driver = StoreDriver(open_store(postgres_fresh_url), postgres_fresh_url)
    for n in range(100):
        store_driver.session(f"s{n:03}")
    for _ in range(20):
        store_driver.send(*(store_driver.new(f"s{n:03}") for n in range(100)))
    old = "queued_at = queued_at - interval '1 hour', created_at = created_at - interval '1 hour'"
    store_driver.behind.query(f"UPDATE runs SET {old} WHERE id IN (SELECT id FROM runs ORDER BY id LIMIT 3)")
    engine = create_engine(postgres_fresh_url.replace("postgresql://", "postgresql+psycopg://"))
    statement = waits._select_long_waiting("postgresql", timedelta(minutes=1), None, 20)
    with engine.connect() as connection:
        connection.execute(text("SET enable_seqscan = off; SET enable_sort = off"))
        words = str(statement.compile(connection, compile_kwargs={"literal_binds": True}))
        explained = connection.exec_driver_sql("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) " + words.replace("%", "%%"))
        plan = explained.scalar_one()[0]["Plan"]
    engine.dispose()
    found = store_driver.store.wait_reasons.find_stuck(
        None, lease=timedelta(0), unheeded_for=timedelta(0), waiting_for=timedelta(minutes=1), limit=20
    )
    store_driver.store.close()
    assert len(found.waiting) == 3
    assert pages(plan) <= 40, pages(plan)


def test_load_query_reads_only_active_runs(postgres_fresh_url: str) -> None:
    """There are 2,000 runs in 200 sessions, and only three are running."""
    store_driver = StoreDriver(open_store(postgres_fresh_url), postgres_fresh_url)
    for n in range(200):
        store_driver.session(f"s{n:03}")
    for _ in range(10):
        store_driver.send(*(store_driver.new(f"s{n:03}") for n in range(200)))
    for n in range(3):
        store_driver.start(f"s{n:03}")
    engine = create_engine(postgres_fresh_url.replace("postgresql://", "postgresql+psycopg://"))
    with engine.connect() as connection:
        connection.execute(text("SET enable_seqscan = off; SET enable_sort = off"))
        explained = text(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {counts.LANE_RUNS.compile(connection)}")
        plan = connection.execute(explained).scalar_one()[0]["Plan"]
    engine.dispose()
    found = store_driver.store.stats.count_runs_by_lane()
    store_driver.store.close()
    assert [each.running for each in found.values()] == [3]
    assert walked(plan) == 0
    assert pages(plan) <= 40, pages(plan)


@pytest.mark.parametrize("kind", ["expired", "overdue"])
def test_timeout_query_reads_only_expired_rows(postgres_fresh_url: str, kind: str) -> None:
    """Three deadlines have passed, and 1,000 are in the future."""
    store_driver = StoreDriver(open_store(postgres_fresh_url), postgres_fresh_url)
    for n in range(20):
        store_driver.session(f"s{n:03}")
    ahead = {"start_timeout": timedelta(hours=1), "deadline_at": datetime.now(UTC) + timedelta(hours=1)}
    for _ in range(50):
        store_driver.send(*(store_driver.new(f"s{n:03}", **ahead) for n in range(20)))
    three = "id IN (SELECT id FROM runs ORDER BY id LIMIT 3)"
    store_driver.behind.query(f"UPDATE runs SET start_by = now() - interval '1 hour' WHERE {three}")
    steps = "INSERT INTO run_steps (run_id, number, attempt, kind, name, at, deadline_at) SELECT id, 1, 1, 'tool', 'x',"
    store_driver.behind.query(f"{steps} now(), now() + interval '1 hour' FROM runs")
    store_driver.behind.query(f"UPDATE run_steps SET deadline_at = now() - interval '1 hour' WHERE run_{three}")
    engine = create_engine(postgres_fresh_url.replace("postgresql://", "postgresql+psycopg://"))
    statement = (limits._EXPIRED if kind == "expired" else limits._OVERDUE).format(now="(SELECT clock_timestamp())")
    with engine.connect() as connection:
        connection.execute(text("SET enable_seqscan = off; SET enable_sort = off"))
        explained = text("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) " + statement)
        plan = connection.execute(explained, {"limit": 500}).scalar_one()[0]["Plan"]
    engine.dispose()
    found = (
        store_driver.store.timeouts.expire_queued(limit=10)
        if kind == "expired"
        else store_driver.store.timeouts.stop_overdue(limit=10)
    )
    store_driver.store.close()
    assert len(found) == (3 if kind == "expired" else 0)
    assert walked(plan) == 0
    assert pages(plan) <= 40, pages(plan)


def test_sessions_are_updated_in_place(postgres_fresh_url: str) -> None:
    """Session and owner columns that change on the hot path are not indexed."""
    store_driver = StoreDriver(open_store(postgres_fresh_url), postgres_fresh_url)
    store_driver.session()
    for _ in range(20):
        store_driver.submit()
        store_driver.settle(store_driver.start(token="f" * 32), keep=True)
    store_driver.store.close()

    def plan_costs() -> dict[str, tuple[int, int]]:
        rows = store_driver.behind.query(
            "SELECT relname, n_tup_upd, n_tup_hot_upd FROM pg_stat_user_tables"
            " WHERE relname IN ('sessions', 'session_owners')"
        )
        return {row[0]: (row[1], row[2]) for row in rows}

    found = eventually(
        lambda: plan_costs() if plan_costs()["sessions"][0] >= 60 else None, description="the statistics arrive"
    )
    for table, (updates, in_place) in found.items():
        assert in_place >= 0.9 * updates, (table, updates, in_place)
