"""Harness for a fleet of real processes on PostgreSQL and Valkey.

Agents record their activity in a ledger. Checks read SQL and the ledger directly instead of trusting the processes
under test.
"""

import contextlib
import os
import random
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import psycopg
from psycopg.rows import dict_row

from oah.errors import OahError
from oah.testing import processes
from oah.testing.fleet import Fleet
from tests.support.agents import ledger_agent
from tests.support.agents.fleet_agents import install_fleet_agents
from tests.support.checks import verdict
from tests.support.checks.ledger import LedgerReader, LedgerRun, Line, Violation, judge
from tests.support.plugins.warm import warm
from tests.support.servers.servers_redis import RealServer, valkey_binary
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually

LEASE_SECONDS = 12
TERMINAL = ("completed", "failed", "cancelled", "timed_out")
LEDGER_AGENT = f"{os.path.realpath(sys.executable)} -I -S {Path(ledger_agent.__file__).resolve()}"
Row = dict[str, Any]


def ledger_line(seconds: float, *more: str) -> str:
    """Build a shell command that runs the ledger agent."""
    return " ".join([LEDGER_AGENT, f"{seconds:g}", *more])


def first_long(seconds: float, *more: str, then: float = 0.2) -> str:
    """Build a shell command that is slow on the first attempt and fast on later ones."""
    return f'if [ "$OAH_ATTEMPT" = 1 ]; then {ledger_line(seconds, *more)}; else {ledger_line(then)}; fi'


class FleetHarness:
    """One fleet with its stores and its ledger."""

    def __init__(self, fleet: Fleet, server: PostgresServer, database: str, redis: RealServer, ledger: Path) -> None:
        self.fleet = fleet
        self.redis = redis
        self.ledger = ledger
        self._ledger = LedgerReader(ledger)
        self.server = server
        self.database = database
        self._sql = psycopg.connect(server.url(database), autocommit=True, row_factory=dict_row)

    def close(self) -> None:
        self._sql.close()

    # --- work ---

    def session(self, agent: str = "shell", **more: Any) -> str:
        """Create a session whose agents write to the ledger."""
        env = {"OAH_LEDGER": str(self.ledger), **more.pop("env", {})}
        return str(self.fleet.client.create_session(agent, env=env, **more)["id"])

    def submit(self, session: str, text: str, **more: Any) -> str:
        """Submit a run and return its ID."""
        return str(self.fleet.client.submit(session, text, **more)["id"])

    def submit_all(self, items: Sequence[tuple[str, str]]) -> list[str]:
        """Submit (session, input) pairs in order."""
        ids: list[str] = []
        for begin in range(0, len(items), 1_000):
            part: list[Any] = [{"session_id": s, "input": text} for s, text in items[begin : begin + 1_000]]
            ids += [str(row["id"]) for row in self.fleet.client.submit_many(part)]
        return ids

    def only(self, *names: str) -> None:
        """Uncordon the named workers and cordon all other live ones."""
        client = self.fleet.client
        workers = [each for each in client.workers() if self.fleet.pids.get(each["name"]) == each["pid"]]
        wrong = [each for each in workers if each["cordoned"] == (each["name"] in names)]
        for each in wrong:
            (client.uncordon if each["cordoned"] else client.cordon)(each["id"])
        for each in wrong:
            eventually(
                lambda each=each: client.worker(each["id"])["cordoned"] != each["cordoned"],
                within=15,
                description="the cordon changes",
            )

    # State queries

    def sql(self, statement: str, *arguments: Any) -> list[Row]:
        """Run a query and return its rows."""
        return self._sql.execute(statement, arguments).fetchall()  # type: ignore[arg-type]

    def run(self, run_id: str) -> Row:
        return self.sql("SELECT * FROM runs WHERE id = %s", run_id)[0]

    def attempts(self, run_id: str) -> list[Row]:
        """Return the run's attempt rows in order."""
        return self.sql("SELECT * FROM run_attempts WHERE run_id = %s ORDER BY attempt", run_id)

    def events(self, run_id: str, kind: str | None = None) -> list[Row]:
        rows = self.sql("SELECT * FROM run_events WHERE run_id = %s ORDER BY number", run_id)
        return [row for row in rows if kind is None or row["type"] == kind]

    def owners(self) -> list[Row]:
        return self.sql("SELECT *, extract(epoch FROM clock_timestamp() - seen_at)::float8 AS age FROM session_owners")

    def lines(self, run_id: str, attempt: int | None = None) -> list[Line]:
        """Return the run's ledger lines."""
        return [
            line for line in self._ledger.read() if line.run == run_id and (attempt is None or line.attempt == attempt)
        ]

    def worker_of(self, run_id: str) -> str | None:
        """Return the name of the worker executing the run."""
        worker_id = self.run(run_id)["worker_id"]
        return None if worker_id is None else self.fleet.worker_of(str(worker_id))

    def place(self, session: str) -> Row:
        """Return the session's Redis hash, which is empty if it is idle."""
        found = self.redis.client().hgetall(f"oah:{{0}}:session:{session}")
        return {key.decode(): value.decode() for key, value in found.items()}

    # --- waiting ---

    def wait(self, check: Callable[[], Any], *runs: str, within: float, description: str) -> Any:
        """Call `eventually`, adding diagnostics for `runs` on failure."""
        try:
            return eventually(check, within=within, every=0.05, description=description)
        except AssertionError as error:
            error.add_note(self.story(*runs))
            raise

    def wait_lives(self, run_id: str, attempt: int = 1, *, within: float = 30) -> str:
        """Wait until the attempt writes to the ledger. Return its worker's name."""
        self.wait(lambda: self.lines(run_id, attempt), run_id, within=within, description=f"attempt {attempt} writes")
        return str(self.worker_of(run_id))

    def wait_done(self, *runs: str, within: float = 60) -> list[Row]:
        """Wait until all runs are terminal. Return their rows in the given order."""
        rows: dict[str, Row] = {}

        def done() -> bool:
            found = self.sql("SELECT * FROM runs WHERE id = ANY(%s)", list(runs))
            rows.update((row["id"], row) for row in found)
            return all(row["status"] in TERMINAL for row in found)

        try:
            eventually(done, within=within, every=0.1, description=f"{len(runs)} runs are terminal")
        except AssertionError as error:
            left = [run for run in runs if rows[run]["status"] not in TERMINAL]
            error.add_note(f"{len(left)} of {len(runs)} are not terminal\n{self.story(*left[:5])}")
            raise
        return [rows[run] for run in runs]

    # Invariant checks

    def violations(self, *sessions: str) -> list[Violation]:
        """Return ledger violations for the given sessions, or for all."""
        runs = self.sql("SELECT id, session_id, position, attempt, status, result, order_mode FROM runs")
        rows = [
            LedgerRun(
                run=row["id"],
                session=row["session_id"],
                position=row["position"],
                attempt=row["attempt"],
                completed=row["status"] == "completed" and "lines" in (row["result"] or ""),
                ordered=row["order_mode"] == "strict" and row["position"] > 0,
            )
            for row in runs
            if not sessions or row["session_id"] in sessions
        ]
        lines = [line for line in self._ledger.read() if not sessions or line.session in sessions]
        return judge(lines, rows)

    def unexplained(self) -> list[str]:
        """List restarts with a missing or inconsistent reason.

        These tests never requeue, so requeues are listed too.
        """
        attempts = self.sql("SELECT * FROM run_attempts ORDER BY run_id, attempt")
        events = self.sql("SELECT run_id, attempt, type FROM run_events WHERE run_id IS NOT NULL")
        wrong = [*verdict.unexplained(attempts, events), *(row for row in attempts if row["reason"] == "requeued")]
        return [f"{row['run_id']}#{row['attempt']}: {row['reason']}" for row in wrong]

    def check(self, *sessions: str) -> None:
        """Assert that agents never overlapped, order was kept and every restart has a reason."""
        found = self.violations(*sessions)
        assert not found, "\n".join([*map(str, found[:10]), self.story(*{v.detail.split("#")[0][4:] for v in found})])
        unexplained = self.unexplained()
        assert not unexplained, unexplained[:10]

    def story(self, *runs: str) -> str:
        """Format diagnostics for the runs, with the log tail of every process."""
        parts = []
        for run_id in runs:
            with contextlib.suppress(IndexError):
                run = self.run(run_id)
                names = ("status", "attempt", "recovery_attempts", "worker_id", "queued_reason", "dispatched_epoch")
                parts.append(f"{run_id} of {run['session_id']}: " + ", ".join(f"{n}={run[n]}" for n in names))
                parts += [
                    f"  #{a['attempt']} {a['reason']} {a['worker_id']} → {a['outcome']}" for a in self.attempts(run_id)
                ]
                parts += [
                    f"  {e['at']:%H:%M:%S.%f} {e['type']} #{e['attempt']} {e['data']}" for e in self.events(run_id)
                ]
                parts += [f"  owner {o}" for o in self.owners() if o["session_id"] == run["session_id"]]
                parts.append(f"  redis {self.place(run['session_id'])}")
        return "\n".join([*parts, self.fleet.report(last=40)])


Own = dict[str, dict[str, str]]


@contextlib.contextmanager
def open_fleet_harness(
    server: PostgresServer,
    *,
    own: Callable[[Path, str, RealServer], Own] | None = None,
    lease_seconds: float = LEASE_SECONDS,
    **options: Any,
) -> Iterator[FleetHarness]:
    """Start a fleet on dedicated stores.

    `own` builds per-process settings from the directory, the database URL and the Redis server. A shorter lease
    speeds up recovery, but a healthy worker may lose it on a busy machine.
    """
    with contextlib.ExitStack() as stack:
        directory = Path(tempfile.mkdtemp(prefix="oah-a-", dir="/tmp"))
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        database = server.create()
        stack.callback(server.drop, database)
        redis = RealServer("valkey", valkey_binary())
        stack.callback(redis.remove)
        redis.start()
        install_fleet_agents(directory / "d")
        url = server.url(database)
        if own is not None:
            options["own"] = own(directory, url, redis)
        fleet = stack.enter_context(
            Fleet(
                directory / "d",
                database_url=url,
                redis_url=redis.url,
                lease_seconds=lease_seconds,
                starter=warm(),
                **options,
            )
        )
        arena = FleetHarness(fleet, server, database, redis, directory / "ledger")
        stack.callback(arena.close)
        yield arena


# Fault injection


class Killer:
    """Seeded fault injector that sends SIGKILL to workers, PTY hosts and controllers.

    With `stops` it also uses SIGSTOP. Each step undoes the previous one.
    """

    def __init__(self, fleet: Fleet, seed: int, *, stops: bool = False) -> None:
        self.fleet = fleet
        self.chance = random.Random(seed)
        self.harmed: list[str] = []
        self._signals = (signal.SIGKILL, signal.SIGSTOP) if stops else (signal.SIGKILL,)
        self._dead: list[str] = []
        self._stopped: list[int] = []

    def step(self) -> str:
        """Undo the previous fault and inject a new one."""
        self.revive()
        kind = self.chance.choices(("worker", "host", "controller"), weights=(4, 4, 1))[0]
        names = [
            each for each in self.fleet.pids if each.startswith("controller" if kind == "controller" else "worker")
        ]
        name, number = self.chance.choice(sorted(names)), self.chance.choice(self._signals)
        with contextlib.suppress(OahError, ProcessLookupError):  # The PTY host may be restarting.
            self._harm(name, number, self.fleet.host_pid(name) if kind == "host" else self.fleet.pids[name])
            self.harmed.append(f"{number.name} {kind if kind == 'host' else ''} {name}")
        return self.harmed[-1]

    def revive(self) -> None:
        """Restart killed processes and resume stopped ones."""
        for pid in self._stopped:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
        self._stopped.clear()
        while self._dead:
            self.fleet.restart(self._dead.pop())

    def _harm(self, name: str, number: signal.Signals, pid: int) -> None:
        if pid == self.fleet.pids[name] and number is signal.SIGKILL:
            self.fleet.kill(name)
            self._dead.append(name)
            return
        os.kill(pid, number)
        if number is signal.SIGSTOP:
            self._stopped.append(pid)


def writers(ledger: Path) -> list[int]:
    """Return the PIDs of live agents that write to this ledger."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with contextlib.suppress(OSError):
                environ = (entry / "environ").read_bytes().split(b"\0")
                has_ledger = f"OAH_LEDGER={ledger}".encode() in environ
                if (
                    has_ledger
                    and b"ledger_agent" in (entry / "cmdline").read_bytes()
                    and processes.alive(int(entry.name))
                ):
                    found.append(int(entry.name))
    return found
