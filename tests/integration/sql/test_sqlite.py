"""Test SQLite concurrency, query plans and error handling."""

import json
import re
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from oah.adapters.sql.monitoring import wait_reasons
from oah.adapters.sql.recovery import queued_sessions
from oah.adapters.sql.sqlite import connections, execution, submit
from oah.adapters.sql.sqlite import database as sqlite_database
from oah.adapters.sql.sqlite.database import DIALECT
from oah.adapters.sql.store import open_store
from oah.core.model.ids import RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.run import RunStatus
from oah.errors import Broken, InDoubt, InvalidRequest, Unavailable
from tests.support.harnesses.store_driver import StoreDriver, fence_of

S1, W1 = SessionId("s1"), WorkerId("w.1")


@pytest.fixture
def store_driver(sqlite_url: str) -> Iterator[StoreDriver]:
    """Use SQLite only."""
    store = open_store(sqlite_url)
    made = StoreDriver(store, sqlite_url)
    made.session()
    yield made
    store.close()


def path_of(store_driver: StoreDriver) -> Path:
    return Path(store_driver.url.removeprefix("sqlite:///"))


WORKER = """
import json, sys
from oah.adapters.sql.store import open_store
from oah.core.model.runs.run import Outcome, RunStatus
from oah.ports.store.protocol import *
from tests.support.harnesses.store_driver import StoreDriver, fence_of
url, who, rounds = sys.argv[1], sys.argv[2], int(sys.argv[3])
store_driver = StoreDriver(open_store(url), url)
sessions = [f"t{n}" for n in range(6)]
settled = []
for n in range(rounds):
    store_driver.send(*(store_driver.new(s, f"{who}-{s}-{n}") for s in sessions))
    replies = store_driver.try_start(*(store_driver.claim(s, f"{who}-{s}-{n}") for s in sessions), worker=f"{who}.1")
    fences = [fence_of(r) for r in replies if isinstance(r, StartedRun)]
    done = store_driver.store.attempts.settle([Settlement(f, Outcome(RunStatus.COMPLETED, "x")) for f in fences])
    settled += [f.run_id for f, after in zip(fences, done) if after.applied]
print(json.dumps(settled))
"""


def test_four_processes_share_database_file(store_driver: StoreDriver) -> None:
    for n in range(6):
        store_driver.session(f"t{n}")
    rounds = 10
    processes = [
        subprocess.Popen(
            [sys.executable, "-c", WORKER, store_driver.url, f"w{n}", str(rounds)],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        for n in range(4)
    ]
    settled: list[str] = []
    for process in processes:
        out, err = process.communicate(timeout=60)
        assert process.returncode == 0, err
        settled += json.loads(out)
    assert len(settled) == len(set(settled)) >= 6 * rounds
    assert len(store_driver.behind.query("SELECT id FROM runs")) == 4 * 6 * rounds
    store_driver.audit()


def test_read_then_write_transaction_succeeds(store_driver: StoreDriver) -> None:
    """Writers lock immediately, since a deferred transaction cannot upgrade after another process writes."""
    other = open_store(store_driver.url)
    store_driver.submit(run_id="a")
    barrier = threading.Barrier(2)

    def cancels(store: object, ids: list[str]) -> None:
        for run_id in ids:
            barrier.wait(60)
            store.runs.cancel(RunId(run_id), None, by="x")  # type: ignore[attr-defined]

    ids = [store_driver.submit().id for _ in range(20)]
    with ThreadPoolExecutor(2) as pool:
        for future in (pool.submit(cancels, store_driver.store, ids), pool.submit(cancels, other, ids[::-1])):
            future.result(30)
    other.close()
    assert {store_driver.run(run_id).status for run_id in ids} == {RunStatus.CANCELLED}
    store_driver.audit()


def test_locked_database_raises_unavailable(store_driver: StoreDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    store_driver.submit()
    table = [(S1, fence_of(store_driver.start()).token)]
    monkeypatch.setattr(connections.begin_immediate, "__defaults__", (0.2,))
    with closing(sqlite3.connect(path_of(store_driver), isolation_level=None)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        with pytest.raises(Unavailable, match="busy"):
            store_driver.send(store_driver.new())
        with pytest.raises(Unavailable, match="busy"):
            store_driver.store.runs.cancel(RunId("r0001"), None, by="x")
        with pytest.raises(Unavailable, match="busy"):
            store_driver.store.attempts.mark(W1, table, timeout=timedelta(seconds=0.2))
        assert store_driver.run("r0001").status is RunStatus.RUNNING
        holder.execute("ROLLBACK")
    store_driver.submit()
    assert store_driver.store.attempts.mark(W1, table, timeout=timedelta(seconds=5)).confirmed == {"s1"}


def test_mark_bypasses_writer_pool(store_driver: StoreDriver) -> None:
    store_driver.submit()
    table = [(S1, fence_of(store_driver.start()).token)]
    entered, leave = threading.Event(), threading.Event()

    def occupy() -> None:
        # Take the pool's only writer without locking the file.
        database = store_driver.store._database._database  # type: ignore[attr-defined]
        taken = database._writer.raw_connection()
        entered.set()
        leave.wait(60)
        taken.close()

    with ThreadPoolExecutor(1) as pool:
        occupying = pool.submit(occupy)
        assert entered.wait(60)
        assert store_driver.store.attempts.mark(W1, table, timeout=timedelta(seconds=20)).confirmed == {"s1"}
        leave.set()
        occupying.result(60)


def test_interrupted_commit_is_in_doubt(store_driver: StoreDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    """A disk error at COMMIT leaves no open transaction."""
    store_driver.submit(run_id="a")
    real = sqlite_database.commit_or_raise

    def failing(commit: object, broken: object) -> None:
        def broken_off() -> None:
            commit()  # type: ignore[operator]
            raise sqlite3.OperationalError("disk I/O error")

        real(broken_off, broken)  # type: ignore[arg-type]

    monkeypatch.setattr(sqlite_database, "commit_or_raise", failing)
    claims = [store_driver.claim()]
    with pytest.raises(InDoubt):
        store_driver.store.attempts.start(W1, claims[0].token, claims)  # type: ignore[arg-type]
    with pytest.raises(InDoubt):
        store_driver.store.runs.annotate_run(RunId("a"), None, "x")
    monkeypatch.undo()
    assert type(store_driver.store.attempts.resolve_in_doubt_start(W1, claims)[0]).__name__ == "StartedRun"
    assert store_driver.run("a").note == "x"


def test_rejected_commit_is_rolled_back(store_driver: StoreDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    store_driver.submit(run_id="a")
    real = sqlite_database.commit_or_raise

    def refusing(commit: object, broken: object) -> None:
        def refused() -> None:
            raise sqlite3.OperationalError("database or disk is full")

        real(refused, broken)  # type: ignore[arg-type]

    monkeypatch.setattr(sqlite_database, "commit_or_raise", refusing)
    for call in (
        lambda: store_driver.try_start(store_driver.claim()),
        lambda: store_driver.store.runs.annotate_run(RunId("a"), None, "x"),
    ):
        with pytest.raises(Unavailable) as error:
            call()
        assert not isinstance(error.value, InDoubt)
    monkeypatch.undo()
    assert store_driver.run("a").note is None
    assert store_driver.start().run.id == "a"
    store_driver.audit()


def test_database_uses_wal_and_full_sync(store_driver: StoreDriver) -> None:
    facts = store_driver.store.server_info()
    assert (facts["journal_mode"], facts["synchronous"]) == ("wal", "FULL")
    with store_driver.store._database.write() as connection:  # type: ignore[attr-defined]
        assert connection.exec_driver_sql("PRAGMA synchronous").scalar() == 2
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1


def test_hot_statements_avoid_table_scans(store_driver: StoreDriver) -> None:
    """Without statistics, SQLite uses the same plans in every installation."""
    texts = {
        f"{module.__name__.rpartition('.')[2]}.{name}": value
        for module in (execution, submit, sqlite_database)
        for name, value in vars(module).items()
        if name.isupper() and isinstance(value, str) and "?" in value
    }
    assert len(texts) > 25
    with closing(connections.open_connection(path_of(store_driver))) as connection:
        for name, statement in texts.items():
            holes = ["x"] * statement.count("?")
            plan = [row[3] for row in connection.execute(f"EXPLAIN QUERY PLAN {statement}", holes)]
            # Allow scans of the small ancestor CTE (`a`) and its seed (`CONSTANT ROW`).
            assert not [step for step in plan if re.match(r"SCAN (?!CONSTANT ROW|a$)|USE TEMP", step)], (name, plan)
        for statement, index in (
            (execution.FIRST_ELIGIBLE, "ix_runs_eligible"),
            (execution.HIGHEST_CLASS, "ix_runs_waiting"),
            (execution.ACTIVE, "ux_runs_active"),
        ):
            plan = connection.execute(f"EXPLAIN QUERY PLAN {statement}", ["x"]).fetchall()
            assert index in plan[0][3], plan


def test_reconcile_queries_avoid_table_scans(store_driver: StoreDriver) -> None:
    statements = [
        (queued_sessions.SESSION_SKIP_SCAN, {"after": "", "limit": 9}),
        (queued_sessions.WRONG_EPOCH, {"epoch": "e", "limit": 9}),
        (queued_sessions._select_queue_heads().where(queued_sessions.sessions.c.id.in_(["x", "y"])), {}),
    ]
    with store_driver.store._database.read() as connection:  # type: ignore[attr-defined]
        for statement, arguments in statements:
            compiled = statement.compile(connection, compile_kwargs={"literal_binds": True})
            words = str(compiled)
            for name, value in arguments.items():
                words = words.replace(f":{name}", repr(value))
            plan = [row[3] for row in connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {words}")]
            assert not [step for step in plan if re.match(r"SCAN (runs|sessions|r)\b|USE TEMP", step)], (words, plan)


def test_diagnostic_queries_avoid_table_scans(store_driver: StoreDriver) -> None:
    """The owner table is exempt, since it has only one row per agent."""
    hour = timedelta(hours=1)
    statements = {
        "waiting": wait_reasons._select_long_waiting("sqlite", hour, None, 9),
        "waiting of a workspace": wait_reasons._select_long_waiting("sqlite", hour, WorkspaceId("w"), 9),
        "unheeded": wait_reasons._select_overdue_stops(hour, [], 9),
        "unkillable": wait_reasons._select_unkillable("sqlite", [], 9),
        "silent": wait_reasons._select_stale_owners(hour, [], 9),
    }
    with store_driver.store._database.read() as connection:  # type: ignore[attr-defined]
        for name, statement in statements.items():
            words = str(statement.compile(connection, compile_kwargs={"literal_binds": True}))
            plan = [row[3] for row in connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {words}")]
            walked = [step for step in plan if re.match(r"SCAN (runs|sessions|other|workspaces)\b", step)]
            assert not [step for step in walked if "USING INDEX" not in step], (name, plan)
        facts = wait_reasons._select_wait_state().compile(dialect=DIALECT).construct_expanded_state({"runs": "[]"})
        plan = [row[3] for row in connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {facts.statement}", facts.parameters)]
        assert not [
            step for step in plan if re.match(r"SCAN (runs|sessions|other|workspaces)\b(?!.*USING INDEX)", step)
        ]
    assert "ix_runs_dispatched" in _plan(store_driver, statements["waiting"])
    assert "ux_runs_active" in _plan(store_driver, statements["unheeded"])
    assert "ix_sessions_held" in _plan(store_driver, statements["unkillable"])


def _plan(store_driver: StoreDriver, statement: Any) -> str:
    with store_driver.store._database.read() as connection:  # type: ignore[attr-defined]
        words = str(statement.compile(connection, compile_kwargs={"literal_binds": True}))
        return "\n".join(row[3] for row in connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {words}"))


def test_a_network_file_system_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mounts = tmp_path / "mounts"
    where = tmp_path / "share dir"
    where.mkdir()
    escaped = str(where).replace(" ", "\\040")
    mounts.write_text(f"/dev/sda / ext4 rw 0 0\nserver:/x {escaped} nfs4 rw 0 0\nbroken\n")
    with pytest.raises(InvalidRequest, match="nfs4"):
        connections.check_file_system(where / "oah.db", mounts)
    connections.check_file_system(tmp_path / "oah.db", mounts)
    connections.check_file_system(tmp_path / "oah.db", tmp_path / "no-such-file")


def test_an_old_library_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 34, 1))
    with pytest.raises(Broken, match="too old"):
        connections.check_library()


def test_invalid_database_file_raises_broken(tmp_path: Path) -> None:
    (tmp_path / "x.db").write_bytes(b"this is no database" * 100)
    store = open_store(f"sqlite:///{tmp_path / 'x.db'}")
    with pytest.raises(Broken):
        store.check()
    store.close()


def test_uncreatable_directory_raises_unavailable(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(Unavailable):
        open_store(f"sqlite:///{tmp_path / 'file' / 'oah.db'}")


def test_queue_state_is_read_from_one_snapshot(sqlite_url):
    with closing(open_store(sqlite_url)) as store:
        driver = StoreDriver(store, sqlite_url)
        driver.submit(driver.session())
        with store._database.read() as connection:
            statements = store._database.statements(connection)
            assert statements.read_queue_states(["s1"])["s1"].waiting == "interactive"
            driver.start()
            assert statements.read_queue_states(["s1"])["s1"].waiting == "interactive"
