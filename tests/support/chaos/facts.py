"""Collect state after a chaos run from SQL, the ledger, Redis, /proc, the API, the CLI and metrics."""

import contextlib
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx
import psycopg
from psycopg.rows import dict_row

from oah.client import Client
from oah.core.policy.recovery.suspects import is_lost_repeatedly, is_suspect
from oah.errors import Unavailable
from oah.testing import processes
from tests.support.chaos.plan import CONTROLLERS, Plan
from tests.support.chaos.stage import ChaosEnvironment
from tests.support.chaos.users import ClientResults
from tests.support.checks.ledger import read_ledger
from tests.support.checks.verdict import Facts, Promise, WaitSample, disagreements
from tests.support.waiting import eventually

Counts = dict[str, dict[str, float]]
_WRONG_HERE = {"durability", "failures", "files_not_saved"}
"""Doctor findings that are expected on test servers, and after injected faults."""
OPEN = "('queued', 'running', 'waiting_tool')"
TABLES = ("runs", "run_attempts", "run_events", "sessions", "session_owners")
_KEPT = ("epoch", "seq", "lanes", "rings", "ws:", "poison", "wake:", "offers:", "offered:")
"""Prefixes of counter, setting and hint keys that may remain in an idle shard."""


class StateInspector:
    """Reads the stores directly, bypassing the proxies."""

    def __init__(self, stage: ChaosEnvironment) -> None:
        self.stage = stage
        self._waits: list[WaitSample] = []
        self._sampled_at = time.monotonic()

    def sql(self, statement: str, *arguments: object) -> list[dict[str, Any]]:
        """Rows of a query."""
        url = self.stage.postgres.url(self.stage.database)
        with psycopg.connect(url, autocommit=True, row_factory=dict_row) as connection:
            return connection.execute(statement, arguments or None).fetchall()  # type: ignore[arg-type]

    def open_runs(self) -> list[dict[str, Any]]:
        """Return all unfinished runs."""
        return self.sql(f"SELECT * FROM runs WHERE status IN {OPEN} ORDER BY session_id, position")

    def wait_quiet(self, *, within: float) -> None:
        """Wait until every run is terminal and no session is owned, or raise AssertionError."""

        def quiet() -> bool:
            self.stage.supervise()
            with contextlib.suppress(Unavailable):
                self._sample_waits()
            return not self.open_runs() and not self.sql("SELECT * FROM session_owners")

        eventually(quiet, within=within, every=0.3, description="all runs have ended and all sessions are released")

    def _sample_waits(self) -> None:
        """Record the runs that could start now. A long gap counts as one second, since it also stalled the fleet."""
        free = [
            each
            for each in self.stage.fleet.client.workers()
            if each["weight"] < each["slots"] and not (each["cordoned"] or each["draining"] or each["pressure"])
        ]
        active = self.sql(f"SELECT * FROM runs WHERE status IN {OPEN} AND worker_id IS NOT NULL")
        startable = {
            row["id"]: row["session_id"]
            for row in self.sql(_ELIGIBLE)
            for worker in free
            if worker["pool"] == row["pool"]
            and row["owner"] in (None, worker["id"])
            and not any(each["worker_id"] == worker["id"] and _are_kept_apart(each, row) for each in active)
        }
        before, self._sampled_at = self._sampled_at, time.monotonic()
        self._waits.append(WaitSample(min(self._sampled_at - before, 1.0), startable))

    # Reported statistics

    def oah(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run an `oah` command with the fleet's settings."""
        env = {name: value for name, value in os.environ.items() if not name.startswith("OAH_")}
        plan = self.stage.fleet.plan
        env |= {**plan.environment(), "OAH_API_KEY": self.stage.fleet.key}
        command = [sys.executable, "-c", "from oah.cli.main import main; main()", *words]
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=60, check=False)

    def leader_metrics(self) -> dict[str, float]:
        """Return the leader's metrics, keyed by name and labels."""
        for name in CONTROLLERS:
            port = self.stage.fleet.plan.own[name]["OAH_CONTROLLER__PORT"]
            with contextlib.suppress(httpx.TransportError):
                found = _series(httpx.get(f"http://127.0.0.1:{port}/metrics", timeout=10).text)
                if found.get("oah_leader"):
                    return found
        return {}

    def figures(self) -> Counts:
        """Collect the same statistics from SQL, HTTP, the CLI and the leader's metrics."""
        status = {row["status"]: row["n"] for row in self.sql("SELECT status, count(*) AS n FROM runs GROUP BY status")}
        [more] = self.sql(_COUNTS)
        http = self.stage.fleet.client.queue()
        cli = json.loads(self.oah("queue", "stats", "--json").stdout)
        metrics = self.leader_metrics()

        def gauge(name: str) -> float:
            return sum(value for key, value in metrics.items() if key == name or key.startswith(f"{name}{{"))

        figures: Counts = {}
        for name, key in (("queued", "oah_queued_runs"), ("active", "oah_active_runs")):
            names = ("queued",) if name == "queued" else ("running", "waiting_tool")
            figures[f"{name} runs"] = {
                "sql": sum(status.get(each, 0) for each in names),
                "http": sum(http["runs"].get(each, 0) for each in names),
                "cli": sum(cli["runs"].get(each, 0) for each in names),
                "metrics": gauge(key),
            }
        figures["deferred runs"] = {"sql": more["deferred"], "http": http["dueRunCount"]} | {
            "metrics": gauge("oah_deferred_runs"),
        }
        for label, column, shown in _SHOWN:
            figures[label] = {"sql": more[column], "http": http[shown], "cli": cli[shown]}
        figures["ready sessions"]["metrics"] = gauge("oah_ready_sessions")
        recovery = self.stage.fleet.client.recovery()["counts"]
        states = "SELECT recovery_state AS state, count(*) AS n FROM runs WHERE recovery_state IS NOT NULL GROUP BY 1"
        for row in self.sql(states):
            figures[f"runs that recovery {row['state']}"] = {"sql": row["n"], "http": recovery.get(row["state"], 0)}
        letters = self.sql("SELECT count(*) AS n FROM dead_letters WHERE kind = 'run' AND state = 'dead'")[0]["n"]
        figures["dead letters"] = {"sql": letters, "metrics": gauge("oah_dead_letters_now")}
        figures["stale owners"] = {"sql": more["stale"], "http": http["staleOwnerCount"]}
        figures["stale owners"]["metrics"] = gauge("oah_running_runs_without_heartbeat")
        return figures

    def agreed_figures(self, *, within: float) -> Counts:
        """Poll until all sources agree, since gauges lag. On timeout, return the last values."""
        found: Counts = {}

        def agree() -> bool:
            found.update(self.figures())
            return not list(disagreements(found))

        with contextlib.suppress(AssertionError):
            eventually(agree, within=within, every=0.5)
        return found

    # --- residue ---

    def residue(self) -> list[str]:
        """List leaked processes, leftover Redis keys and doctor errors."""
        found = [f"process {pid} lives: {processes.command(pid)[:120]}" for pid in self.agents()]
        with contextlib.suppress(AssertionError):
            eventually(lambda: not self.keys_left(), within=60, every=0.5)
        found += [f"key left in Redis: {key} {self._content(key)}" for key in self.keys_left()]
        doctor = self.oah("doctor", "--direct", "--json")
        try:
            findings = json.loads(doctor.stdout)["findings"]
        except ValueError:
            return [*found, f"oah doctor says no document: {doctor.stdout[-300:]}{doctor.stderr[-300:]}"]
        wrong = [each for each in findings if each["level"] == "error" and each["check"] not in _WRONG_HERE]
        return found + [f"oah doctor: {each['check']} {each['message']}" for each in wrong]

    def _content(self, key: str) -> str:
        client = self.stage.redis.client()
        read = {"hash": "HGETALL", "zset": "ZRANGE", "set": "SMEMBERS", "list": "LRANGE", "string": "GET"}
        command = read.get(client.type(key).decode(), "TYPE")
        more = {"ZRANGE": (0, 9, "WITHSCORES"), "LRANGE": (0, 9)}.get(command, ())
        return str(client.execute_command(command, key, *more))[:300]

    def agents(self) -> list[int]:
        """Return the PIDs of this environment's live agents."""
        mark = f"OAH_LEDGER={self.stage.ledger}".encode()
        found = []
        for entry in Path("/proc").iterdir():
            if entry.name.isdigit():
                with contextlib.suppress(OSError):
                    if mark in (entry / "environ").read_bytes().split(b"\0") and processes.alive(int(entry.name)):
                        found.append(int(entry.name))
        return found

    def keys_left(self) -> list[str]:
        """Return keys that should not exist in an idle shard."""
        prefix = "oah:{0}:"
        keys = self.stage.redis.client().scan_iter(match="oah:?0?:*")
        names = sorted(key.decode() for key in keys)
        claims = {f"{prefix}claim:{worker['id']}" for worker in self.stage.fleet.client.workers()}
        return [key for key in names if not key.removeprefix(prefix).startswith(_KEPT) and key not in claims]

    # --- the story ---

    def facts(self, plan: Plan, client_results: ClientResults, figures: Counts, residue: list[str]) -> Facts:
        """Collect the input for the invariant checks."""
        submits = {planned.number: planned for planned in plan.submits}
        rows = {table: self.sql(f"SELECT * FROM {table}") for table in TABLES}
        promises = [
            Promise(
                run=run,
                session=client_results.sessions[submits[number].session],
                may=submits[number].may - {"cancelled"},
                ordered=submits[number].ordered,
                grandchild="grandchild" in submits[number].text,
            )
            for number, run in client_results.runs.items()
        ]
        return Facts(
            promises=promises,
            runs=rows["runs"],
            attempts=rows["run_attempts"],
            events=rows["run_events"],
            sessions=rows["sessions"],
            owners=rows["session_owners"],
            lines=read_ledger(self.stage.ledger),
            cancels=[(run, str(answer.get("result"))) for run, answer in client_results.cancels],
            residue=residue,
            figures=figures,
            waits=self._waits,
        )

    def story(self, session: str) -> str:
        """Format diagnostics for a session."""
        parts = [f"=== {session}"]
        for row in self.sql("SELECT * FROM sessions WHERE id = %s", session):
            parts.append(f"{ {k: row[k] for k in ('agent', 'pool', 'state', 'holds', 'held', 'queued_count')} }")
        parts += [f"owner {row}" for row in self.sql("SELECT * FROM session_owners WHERE session_id = %s", session)]
        for row in self.sql(_RUNS_OF, session):
            parts.append(f"{row}")
        for row in self.sql(_ATTEMPTS_OF, session):
            one = f"{row['run_id']}#{row['attempt']}"
            parts.append(f"  {one} {row['reason']} {row['worker_id']} {row['started_at']} → {row['outcome']}")
        for row in self.sql(_EVENTS_OF, session):
            one = f"{row['run_id']}#{row['attempt']}"
            parts.append(f"  {row['number']} {row['at']:%H:%M:%S.%f} {row['type']} {one} {row['data']}")
        place = self.stage.redis.client().hgetall(f"oah:{{0}}:session:{session}")
        parts.append(f"redis { {k.decode(): v.decode() for k, v in place.items()} }")
        return "\n".join(parts)


_ELIGIBLE = """
SELECT r.id, r.session_id, r.recovery_attempts, r.recovery, s.pool, o.worker_id AS owner
FROM runs r JOIN sessions s ON s.id = r.session_id LEFT JOIN session_owners o ON o.session_id = s.id
WHERE r.status = 'queued' AND NOT r.deferred AND s.held = 0 AND NOT EXISTS (
  SELECT FROM runs other WHERE other.session_id = s.id AND (other.status IN ('running', 'waiting_tool')
    OR other.status = 'queued' AND other.position < r.position))
"""
_RUNS_OF = """
SELECT id, position, status, attempt, queued_reason, worker_id, deferred, due_at, dispatched_epoch, error_code,
  stop_reason, recovery_attempts, failed_attempts, input FROM runs WHERE session_id = %s ORDER BY position
"""
_ATTEMPTS_OF = """
SELECT a.* FROM run_attempts a JOIN runs r ON r.id = a.run_id WHERE r.session_id = %s ORDER BY a.started_at
"""
_EVENTS_OF = "SELECT * FROM run_events WHERE session_id = %s AND type <> 'run.output' ORDER BY number"
_COUNTS = """
SELECT
  (SELECT count(*) FROM runs WHERE status = 'queued' AND deferred) AS deferred,
  (SELECT count(*) FROM runs r WHERE status = 'queued' AND NOT deferred AND EXISTS (
     SELECT FROM sessions s WHERE s.id = r.session_id AND s.held = 0)
     AND NOT EXISTS (SELECT FROM session_owners o WHERE o.session_id = r.session_id)) AS ready_runs,
  (SELECT count(DISTINCT session_id) FROM runs r WHERE status = 'queued' AND NOT deferred AND EXISTS (
     SELECT FROM sessions s WHERE s.id = r.session_id AND s.held = 0)
     AND NOT EXISTS (SELECT FROM session_owners o WHERE o.session_id = r.session_id)) AS ready_sessions,
  (SELECT count(DISTINCT session_id) FROM runs WHERE status IN ('running', 'waiting_tool')) AS active_sessions,
  (SELECT count(*) FROM sessions s WHERE held <> 0 AND EXISTS (
     SELECT FROM runs r WHERE r.session_id = s.id AND r.status = 'queued' AND NOT r.deferred)) AS held,
  (SELECT count(*) FROM session_owners WHERE seen_at < clock_timestamp() - interval '6 seconds') AS stale
"""
_SHOWN = (
    ("ready runs", "ready_runs", "readyQueueDepth"),
    ("ready sessions", "ready_sessions", "uniqueReadySessionCount"),
    ("active sessions", "active_sessions", "activeSessionCount"),
    ("held sessions", "held", "heldSessionCount"),
)


def _series(text: str) -> dict[str, float]:
    found = re.findall(r"^([a-z_]+(?:\{[^}]*\})?) (\S+)$", text, flags=re.M)
    return {name: float(value) for name, value in found}


def sample_steady_state(
    witness: StateInspector, client: Client, report: Callable[[str], None]
) -> tuple[Counts, list[str]]:
    """Create held, delayed, unserved and running runs to get stable nonzero statistics, then cancel them.

    Return the statistics and the queued runs that lack a wait reason.
    """
    env = {"OAH_LEDGER": str(witness.stage.ledger)}
    held, delayed, running = (client.create_session("ledger", env=env)["id"] for _ in range(3))
    nobody = [client.create_session("ledger", pool="nobody", env=env)["id"] for _ in range(2)]
    client.pause_session(held)
    waiting = [client.submit(session, "0.1")["id"] for session in (held, held, *nobody, nobody[0])]
    waiting += [client.submit(delayed, "0.1", delay=3600)["id"] for _ in range(2)]
    active = client.submit(running, "60")["id"]
    behind = client.submit(running, "0.1")["id"]
    eventually(lambda: client.run(active)["status"] == "running", within=90, every=0.1, description="one runs")
    figures = witness.agreed_figures(within=60)
    silent = [run for run in [*waiting, behind] if not client.run(run).get("wait_reason")]
    report(f"still life: { {name: shown['sql'] for name, shown in figures.items()} }")
    for run in [*waiting, behind, active]:
        client.cancel(run)
    client.resume_session(held)
    eventually(lambda: client.run(active)["status"] == "cancelled", within=90, every=0.1, description="it is cancelled")
    return figures, silent


def _are_kept_apart(*runs: Any) -> bool:
    """Return whether one run is a suspect, and the other is one too or was lost repeatedly."""
    suspects = [is_suspect(each["recovery_attempts"], each["recovery"]) for each in runs]
    marked = (
        found or is_lost_repeatedly(each["recovery_attempts"]) for found, each in zip(suspects, runs, strict=True)
    )
    return any(suspects) and all(marked)
