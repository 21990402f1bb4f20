"""Spool undelivered run outcomes and usage, and record worker incarnations in `history.db`.

The SQLite file lives in the worker's own directory and is not used to share state between processes. Writes return only
once they are on disk (`synchronous=FULL`).
"""

import json
import sqlite3
import threading
from collections.abc import Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any

from oah.adapters.sql.db.errors import translate_sql_errors
from oah.core.model.ids import ClaimToken, RunId, SessionId
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import report_from_dict, usage_from_dict
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.core.model.sessions.session import HoldReason
from oah.core.model.storage.home import session_home_from_dict
from oah.ports.store.protocol import RetryPlan, RunFence, Settlement

_SCHEMA = """
CREATE TABLE IF NOT EXISTS outcomes (
  run_id TEXT NOT NULL, attempt INTEGER NOT NULL, token TEXT NOT NULL, session_id TEXT NOT NULL, body TEXT NOT NULL,
  kept_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP, PRIMARY KEY (run_id, attempt, token)
);
CREATE TABLE IF NOT EXISTS incarnations (
  worker_id TEXT PRIMARY KEY, started_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP
);
CREATE TABLE IF NOT EXISTS locks (worker_id TEXT PRIMARY KEY, lock_id TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS usage (
  run_id TEXT NOT NULL, attempt INTEGER NOT NULL, token TEXT NOT NULL, session_id TEXT NOT NULL, body TEXT NOT NULL,
  PRIMARY KEY (run_id, attempt, token)
);
"""

KEPT_INCARNATIONS = 100
"""Number of recent incarnations to return. Sessions of older ones have been recovered by their successors."""


class SqliteOutcomeSpool:
    """Outcome spool backed by a SQLite file. Implements `OutcomeSpool`, which documents the methods."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._lock = threading.Lock()
        self._db = sqlite3.connect(path, check_same_thread=False, isolation_level=None, timeout=10)
        self._db.execute("PRAGMA journal_mode=WAL")
        self._db.execute("PRAGMA synchronous=FULL")
        self._db.executescript(_SCHEMA)

    def save(self, settlements: Sequence[Settlement]) -> None:
        rows = [
            (s.fence.run_id, s.fence.attempt, s.fence.token, s.fence.session_id, json.dumps(_serialize(s)))
            for s in settlements
        ]
        with self._lock, translate_sql_errors(), self._db:
            self._db.execute("BEGIN IMMEDIATE")
            self._db.executemany(
                "INSERT OR IGNORE INTO outcomes (run_id, attempt, token, session_id, body) VALUES (?, ?, ?, ?, ?)", rows
            )

    def list_pending(self) -> list[Settlement]:
        with self._lock:
            rows = self._db.execute(
                "SELECT run_id, attempt, token, session_id, body FROM outcomes ORDER BY rowid"
            ).fetchall()
        return [_deserialize(*row) for row in rows]

    def mark_delivered(self, fences: Sequence[RunFence]) -> None:
        with self._lock:
            self._db.executemany(
                "DELETE FROM outcomes WHERE run_id = ? AND attempt = ? AND token = ?",
                [(f.run_id, f.attempt, f.token) for f in fences],
            )

    def save_usage(self, fence: RunFence, by_model: Mapping[str, Usage]) -> None:
        key = (fence.run_id, fence.attempt, fence.token)
        body = json.dumps({model: usage.to_dict() for model, usage in by_model.items()})
        with self._lock, translate_sql_errors():
            if by_model:
                self._db.execute("INSERT OR REPLACE INTO usage VALUES (?, ?, ?, ?, ?)", (*key, fence.session_id, body))
            else:
                self._db.execute("DELETE FROM usage WHERE run_id = ? AND attempt = ? AND token = ?", key)

    def read_usage(self) -> dict[RunFence, dict[str, Usage]]:
        with self._lock:
            rows = self._db.execute("SELECT session_id, run_id, attempt, token, body FROM usage").fetchall()
        return {
            RunFence(*fence): {model: usage_from_dict(each) for model, each in json.loads(body).items()}
            for *fence, body in rows
        }

    def read_history(self) -> dict[str, str | None]:
        query = "SELECT worker_id, lock_id FROM incarnations LEFT JOIN locks USING (worker_id)"
        with self._lock:
            return dict(self._db.execute(f"{query} ORDER BY incarnations.rowid DESC LIMIT ?", (KEPT_INCARNATIONS,)))

    def record_worker_id(self, worker_id: str, lock_id: str) -> None:
        with self._lock, self._db:
            self._db.execute("BEGIN IMMEDIATE")
            self._db.execute("INSERT OR IGNORE INTO incarnations (worker_id) VALUES (?)", (worker_id,))
            self._db.execute("INSERT OR IGNORE INTO locks VALUES (?, ?)", (worker_id, lock_id))

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            self._db.close()


def _serialize(settlement: Settlement) -> dict[str, Any]:
    outcome, retry = settlement.outcome, settlement.retry
    return {
        "status": str(outcome.status),
        "output": outcome.output,
        "result_blob": outcome.result_blob,
        "exit_code": outcome.exit_code,
        "error": [outcome.error.code, outcome.error.message] if outcome.error is not None else None,
        "recording_blob": outcome.recording_blob,
        "agent": outcome.agent,
        "agent_reason": outcome.agent_reason,
        "session_ref": outcome.session_ref,
        "home_mode": outcome.home_mode,
        "home": None if outcome.home is None else outcome.home.to_dict(),
        "output_cut": outcome.output_cut,
        "report": outcome.report.to_dict(),
        "uploads_saved": outcome.uploads_saved,
        "hold": str(settlement.hold) if settlement.hold is not None else None,
        "retry": [retry.delay.total_seconds(), retry.max_retries] if retry is not None else None,
    }


def _deserialize(run_id: str, attempt: int, token: str, session_id: str, body: str) -> Settlement:
    """Rebuild a settlement that drops the owner row, since the agent is gone when a later incarnation replays it."""
    data = json.loads(body)
    outcome = Outcome(
        status=RunStatus(data["status"]),
        output=data["output"],
        result_blob=data["result_blob"],
        exit_code=data["exit_code"],
        error=RunError(*data["error"]) if data["error"] is not None else None,
        recording_blob=data["recording_blob"],
        agent=data["agent"],
        agent_reason=data.get("agent_reason"),
        session_ref=data.get("session_ref"),
        home_mode=data.get("home_mode"),
        home=session_home_from_dict(data.get("home")),
        report=report_from_dict(data.get("report")),
        uploads_saved=bool(data.get("uploads_saved")),
        output_cut=bool(data.get("output_cut")),
    )
    fence = RunFence(SessionId(session_id), RunId(run_id), attempt, ClaimToken(token))
    hold, retry_data = data["hold"], data.get("retry")
    return Settlement(
        fence,
        outcome,
        hold=None if hold is None else HoldReason(hold),
        retry=None if retry_data is None else RetryPlan(timedelta(seconds=retry_data[0]), retry_data[1]),
    )
