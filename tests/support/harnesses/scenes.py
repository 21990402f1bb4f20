"""Harness for store outage tests with a fleet of real processes.

`worker-1` uses the `near` proxies and all other processes the `far` ones, so a test can isolate one worker or a whole
store. `OutageHarness.act` wraps a test, checks its runs and removes its faults.
"""

import os
import shutil
import signal
import sqlite3
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import psycopg
from psycopg.conninfo import conninfo_to_dict

from oah.client import Client
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.testing import processes
from oah.testing.fleet import Fleet
from tests.support.agents.fleet_agents import install_fleet_agents
from tests.support.checks.ledger import LedgerReader, Line, judge, ledger_runs
from tests.support.plugins.warm import warm
from tests.support.servers.proxy import Commits, Proxy
from tests.support.servers.servers_redis import RealServer
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually

LEASE = 6.0
PERIOD = LEASE / 6
LIFE = LEASE - PERIOD
"""How long an agent outlives the last confirmation."""

TERMINAL = ("completed", "failed", "cancelled", "timed_out")


def boottime() -> float:
    """Return CLOCK_BOOTTIME in seconds, as used by ledgers and deadlines."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", 7))


@dataclass
class StoreProxies:
    """A pair of proxies for Redis and PostgreSQL."""

    redis: Proxy
    sql: Proxy
    database_url: str

    @property
    def env(self) -> dict[str, str]:
        return {"OAH_REDIS_URL": self.redis.url, "OAH_DATABASE_URL": self.database_url}

    def stall(self) -> None:
        self.redis.stall()
        self.sql.stall()

    def heal(self) -> None:
        self.redis.heal()
        self.sql.heal()


@dataclass
class OutageHarness:
    """A fleet with its stores and proxies."""

    fleet: Fleet
    server: RealServer
    postgres: PostgresServer
    database: str
    near: StoreProxies
    far: StoreProxies
    acts: int = 0
    _connection: psycopg.Connection[Any] | None = None

    @property
    def client(self) -> Client:
        return self.fleet.client

    def query(self, statement: str, *arguments: object) -> list[Any]:
        """Query the database directly, bypassing the proxies."""
        if self._connection is None:
            self._connection = self.postgres.connect(self.database)
        return self._connection.execute(statement, arguments or None).fetchall()

    def close(self) -> None:
        """Close the connection of `query`, which opens another when it is next called."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def post(self, path: str, body: object) -> httpx.Response:
        """Send a POST without retries."""
        headers = {"authorization": f"Bearer {self.fleet.key}"}
        return httpx.post(f"{self.fleet.url}{path}", json=body, headers=headers, timeout=30)

    def commands(self) -> int:
        """Count Redis replies to all clients, excluding calls inside scripts."""
        return self.near.redis.replies + self.far.redis.replies

    def epoch(self) -> str | None:
        """Return the epoch ID in Redis, or None if it is not open."""
        found = self.server.client().hgetall("oah:{0}:epoch")
        return found[b"id"].decode() if found.get(b"state") == b"open" else None

    def kept(self, worker: str) -> list[str]:
        """Runs whose outcomes this worker could not deliver yet."""
        path = self.fleet.data_dir / "workers" / worker / "history.db"
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as history:
            return [str(row[0]) for row in history.execute("SELECT run_id FROM outcomes")]

    def worker_ids(self) -> dict[str, str]:
        """Map process names to current worker IDs, ignoring stale registry entries."""
        self.fleet.wait_workers()
        living = [each for each in self.client.workers() if self.fleet.pids.get(each["name"]) == each["pid"]]
        return {worker["name"]: worker["id"] for worker in living}

    @contextmanager
    def only(self, name: str) -> Iterator[None]:
        """Cordon all other workers for the duration of the block."""
        others = [worker_id for other, worker_id in self.worker_ids().items() if other != name]
        for worker_id in others:
            self.client.cordon(worker_id)
        self._wait_cordoned(others, cordoned=True)
        try:
            yield
        finally:
            for worker_id in others:
                self.client.uncordon(worker_id)
            self._wait_cordoned(others, cordoned=False)

    def cordon(self, name: str) -> None:
        """Cordon a worker and wait until it reports so."""
        worker_id = self.worker_ids()[name]
        self.client.cordon(worker_id)
        self._wait_cordoned([worker_id], cordoned=True)

    def _wait_cordoned(self, ids: Sequence[str], *, cordoned: bool) -> None:
        def done() -> bool:
            seen = {worker["id"]: worker["cordoned"] for worker in self.client.workers()}
            return all(seen.get(worker_id) is cordoned for worker_id in ids)

        eventually(done, within=20, every=0.1, description=f"workers are cordoned: {cordoned}")

    def stop_postgres(self) -> None:
        """SIGQUIT to the postmaster: every backend ends at once, as in a crash."""
        self.close()
        pid = self.postgres.handle.get_pid()
        os.kill(pid, signal.SIGQUIT)
        eventually(lambda: not processes.alive(pid), within=15, description="PostgreSQL is gone")

    def start_postgres(self) -> None:
        self.postgres.handle.ensure_postgres_running()

    def heal(self) -> None:
        """Restart the stores and remove all faults."""
        if self.server.process is None:
            self.server.start()
        self.server.signal(signal.SIGCONT)
        self.start_postgres()
        self.near.heal()
        self.far.heal()
        self.server.client().config_set("maxmemory", 0)

    @contextmanager
    def act(self) -> Iterator[RunTracker]:
        """Track one test's runs, check them afterwards and restore the fleet."""
        self.acts += 1
        act = RunTracker(self, self.fleet.data_dir.parent / f"ledger-{self.acts}")
        try:
            yield act
            act.check_invariants()
        except BaseException as error:
            self.heal()
            error.add_note(act.explain())
            error.add_note(self.fleet.report())
            raise
        finally:
            self.close()
            self.heal()
            self._wake_up()

    def _wake_up(self) -> None:
        """Restart dead processes and clear cordons for the next test."""
        for name in [spec.name for spec in self.fleet.plan.specs()]:
            if name not in self.fleet.pids:
                self.fleet.restart(name)
        self.fleet.wait_ready(within=30)
        for kept in self.client.cordons():  # Includes the workers that were just restarted.
            self.client.uncordon(kept["worker_id"])


class RunTracker:
    """The runs of one test."""

    def __init__(self, scene: OutageHarness, ledger: Path) -> None:
        self.scene = scene
        self.ledger = ledger
        self._ledger = LedgerReader(ledger)
        self.runs: list[str] = []
        self._writing: set[str] = set()

    @property
    def client(self) -> Client:
        return self.scene.client

    def session(self, agent: str = "ledger") -> str:
        found: str = self.client.create_session(agent, env={"OAH_LEDGER": str(self.ledger)})["id"]
        if agent == "ledger":
            self._writing.add(found)
        return found

    def sessions(self, count: int, agent: str = "ledger") -> list[str]:
        return [self.session(agent) for _ in range(count)]

    def submit(self, session: str, text: str, **more: Any) -> str:
        run: str = self.client.submit(session, text, **more)["id"]
        self.runs.append(run)
        return run

    def submit_all(self, sessions: Iterable[str], text: str, **more: Any) -> list[str]:
        """One run in each session, in one call."""
        answers = self.client.submit_many([{"session_id": each, "input": text, **more} for each in sessions])
        found = [answer["id"] for answer in answers]
        self.runs += found
        return found

    def rows(self, runs: Sequence[str] | None = None) -> dict[str, dict[str, Any]]:
        """Return the runs' SQL rows by ID."""
        names = "id, session_id, status, attempt, position, recovery_attempts, worker_id, error_code, queued_reason"
        found = self.scene.query(
            f"SELECT {names} FROM runs WHERE id = ANY(%s)", list(self.runs if runs is None else runs)
        )
        return {row[0]: dict(zip(names.split(", "), row, strict=True)) for row in found}

    def wait_running(self, runs: Sequence[str], *, within: float = 30) -> None:
        """Wait until all runs are running and their ledger agents have written."""

        def all_run() -> bool:
            return all(row["status"] == "running" for row in self.rows(runs).values())

        eventually(all_run, within=within, every=0.1, description="all runs run")
        writers = {run for run, row in self.rows(runs).items() if self._writes(row)}
        eventually(
            lambda: writers <= {line.run for line in self.lines()}, within=20, every=0.2, description="they write"
        )

    def wait_terminal(self, runs: Sequence[str] | None = None, *, within: float = 60) -> None:
        """Wait until all runs are terminal in SQL."""

        def open_runs() -> list[str]:
            return [run for run, row in self.rows(runs).items() if row["status"] not in TERMINAL]

        eventually(lambda: not open_runs(), within=within, every=0.1, description="all runs end")

    def on(self, worker: str, runs: Sequence[str] | None = None) -> list[str]:
        """Return the runs currently on this worker."""
        rows = self.rows(runs).items()
        return [r for r, row in rows if row["worker_id"] and row["worker_id"].rpartition(".")[0] == worker]

    def lines(self) -> list[Line]:
        return self._ledger.read()

    def untouched(self, runs: Sequence[str], status: str = "completed") -> None:
        """Assert that the runs reached `status` on their first attempt."""
        wrong = {
            run: row
            for run, row in self.rows(runs).items()
            if (row["status"], row["attempt"], row["recovery_attempts"]) != (status, 1, 0)
        }
        assert not wrong, f"{len(wrong)} of {len(runs)} were interrupted: {self._errors()} {list(wrong.values())[:2]}"

    def _errors(self) -> list[str]:
        """Return the workers' last error lines, which usually name the cause of an interruption."""
        fleet = self.scene.fleet
        workers = [name for name in fleet.pids if name.startswith("worker")]
        return [line for name in workers for line in fleet.lines(name) if " ERROR " in line][-4:]

    def check_invariants(self) -> None:
        """Assert that all runs ended in order, with no overlapping agents in a session."""
        rows = list(self.rows().values())
        assert len(rows) == len(self.runs)
        assert not [row for row in rows if row["status"] not in TERMINAL], "unfinished runs remain"
        ledger = [row for row in rows if self._writes(row)]
        found = judge(self.lines(), ledger_runs(ledger))
        assert not found, f"{len(found)} violations: {found[:5]}"

    def _writes(self, row: dict[str, Any]) -> bool:
        return row["session_id"] in self._writing

    def explain(self) -> str:
        """Describe unfinished runs and their Redis state."""
        problems = []
        client = self.scene.server.client()
        open_rows = [row for row in self.rows().values() if row["status"] not in TERMINAL]
        for row in open_rows[:10]:
            place = client.hgetall(f"oah:{{0}}:session:{row['session_id']}")
            problems.append(f"{row}\n    redis: { {k.decode(): v.decode() for k, v in place.items()} }")
        epoch = client.hgetall("oah:{0}:epoch")
        return f"--- {len(open_rows)} of {len(self.runs)} runs open; epoch {epoch}\n" + "\n".join(problems)


COULD_START = """
SELECT count(*) FROM runs r JOIN sessions s ON s.id = r.session_id
WHERE r.status = 'queued' AND NOT r.deferred AND s.held = 0 AND NOT EXISTS (
  SELECT FROM runs a WHERE a.session_id = r.session_id AND a.status IN ('running', 'waiting_tool'))
"""
STARTS = "SELECT coalesce(sum(attempt), 0) FROM runs"


class StallMonitor:
    """Measure stalls by polling the stores directly.

    `unlisted` is the longest time in seconds that a Redis lease had no SQL owner. `idle` is the longest time that
    nothing started despite eligible runs. A gap between polls counts for at most `LONGEST_GAP`, since a stalled machine
    also stalls the fleet.
    """

    LONGEST_GAP = 0.3

    def __init__(self, scene: OutageHarness) -> None:
        self._scene = scene
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="stuck", daemon=True)
        self._since: dict[tuple[str, str], float] = {}
        self._now = 0.0
        self._starts: tuple[int, float] = (0, 0.0)
        self.unlisted = 0.0
        self.idle = 0.0
        self.poll_count = 0

    def __enter__(self) -> StallMonitor:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join(60)

    def _watch(self) -> None:
        redis = self._scene.server.client()
        with self._scene.postgres.connect(self._scene.database) as database:
            polled_at = time.monotonic()
            while not self._stop.wait(0.1):
                before, polled_at = polled_at, time.monotonic()
                self._now += min(polled_at - before, self.LONGEST_GAP)
                self._look_at_leases(redis, database)
                self._look_at_starts(database)
                self.poll_count += 1

    def _look_at_leases(self, redis: Any, database: psycopg.Connection[Any]) -> None:
        leased = [member.decode() for member in redis.zrange("oah:{0}:leases", 0, -1)]
        pipeline = redis.pipeline(transaction=False)
        for session in leased:
            pipeline.hget(f"oah:{{0}}:session:{session}", "token")
        tokens = {(s, (t or b"").decode()) for s, t in zip(leased, pipeline.execute(), strict=True)}
        owned = {(s, t) for s, t in database.execute("SELECT session_id, claim_token FROM session_owners").fetchall()}
        now = self._now
        self._since = {each: self._since.get(each, now) for each in tokens - owned}
        self.unlisted = max([self.unlisted, *(now - since for since in self._since.values())])

    def _look_at_starts(self, database: psycopg.Connection[Any]) -> None:
        waiting = database.execute(COULD_START).fetchall()[0][0]
        starts = int(database.execute(STARTS).fetchall()[0][0])
        now = self._now
        if not waiting or starts != self._starts[0]:
            self._starts = (starts, now)
        self.idle = max(self.idle, now - self._starts[1])


def create_store_proxies(place: Path, server: RealServer, database_url: str, stack: ExitStack) -> StoreProxies:
    """Create both proxies with sockets in the given directory."""
    place.mkdir()
    parts = conninfo_to_dict(database_url)
    socket = Path(f"{parts['host']}/.s.PGSQL.{parts.get('port') or 5432}")
    redis = Proxy(place / "r", server.socket)
    sql = Proxy(place / ".s.PGSQL.5432", socket, replies=Commits)
    for proxy in (redis, sql):
        stack.callback(proxy.close)
    return StoreProxies(redis, sql, f"postgresql://{parts['user']}@/{parts['dbname']}?host={place}")


@contextmanager
def open_outage_harness(
    postgres: PostgresServer,
    server: RealServer,
    *,
    workers: int = 2,
    slots: int = 8,
    cold: bool = False,
    own: Mapping[str, Mapping[str, str]] | None = None,
    profiles: Mapping[str, str] | None = None,
) -> Iterator[OutageHarness]:
    """Start a fleet behind proxies.

    With `cold`, both stores are unreachable until `heal`. `own` holds per-process settings, and `profiles` extra agent
    profiles as TOML.
    """
    with ExitStack() as stack:
        directory = Path(tempfile.mkdtemp(prefix="oah-s-", dir="/tmp"))
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        database = postgres.create()
        stack.callback(postgres.drop, database)
        stack.callback(server.remove)
        near, far = (
            create_store_proxies(directory / name, server, postgres.url(database), stack) for name in ("near", "far")
        )
        if not cold:
            server.start()
            near.heal()
            far.heal()
        install_fleet_agents(directory / "d")
        for name, text in (profiles or {}).items():
            (directory / "d" / PROFILES_DIR / f"{name}.toml").write_text(text)
        fleet = Fleet(
            directory / "d",
            workers=workers,
            slots=slots,
            database_url=far.database_url,
            redis_url=far.redis.url,
            lease_seconds=LEASE,
            own={**(own or {}), "worker-1": {**near.env, **(own or {}).get("worker-1", {})}},
            wait=not cold,
            starter=warm(),
        )
        with fleet, closing(OutageHarness(fleet, server, postgres, database, near, far)) as harness:
            yield harness
        assert fleet.stubborn == [], f"had to be killed: {fleet.stubborn}\n{fleet.report()}"
