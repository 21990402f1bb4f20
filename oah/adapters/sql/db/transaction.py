"""Base class and write transaction shared by the SQL repositories.

`Transaction` runs SQLAlchemy Core statements and the dialect-specific hot-path statements in one transaction, and
provides the operations that most session changes need.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC
from itertools import count
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, Connection, Table, bindparam, func, insert, select, update
from sqlalchemy.dialects import postgresql, sqlite

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.database import Database
from oah.adapters.sql.db.statements import SessionQueueState, Statements
from oah.adapters.sql.db.usage_metrics import RecordedUsage, count_usage
from oah.adapters.sql.schema.runs import run_events, run_steps, sessions, workspace_counters
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import RunStatus
from oah.core.policy.webhooks.delivery import is_webhook_event
from oah.errors import NotFound
from oah.ports.store.protocol import RunTransitionResult
from oah.ports.telemetry import Telemetry


def pick_columns(table: Table, names: Sequence[str]) -> list[ColumnElement[Any]]:
    """Return the named columns of a table, in the given order."""
    return [table.c[name] for name in names]


class NewEvent(NamedTuple):
    """An event to append to a session."""

    session_id: SessionId
    type: str
    run_id: RunId | None
    attempt: int
    data: Mapping[str, Any]


class NewStepRow(NamedTuple):
    """A step to append to a run."""

    run_id: RunId
    attempt: int
    kind: str
    name: str
    data: Mapping[str, Any]


class Repository:
    """Base class of the SQL repositories."""

    def __init__(self, database: Database, telemetry: Telemetry) -> None:
        self._database = database
        self._telemetry = telemetry

    @contextmanager
    def _transaction(self, sessions_to_lock: Iterable[SessionId] = ()) -> Iterator[Transaction]:
        """Open a write transaction and lock the given session rows in ID order."""
        with self._database.write() as connection:
            transaction = Transaction(self._database, connection, sorted(set(sessions_to_lock)))
            yield transaction
            transaction.write_counts()
        for (kind, action), total in transaction.dead_letter_counts.items():
            self._telemetry.count("oah_dead_letters_total", total, kind=kind, what=action)
        for status, run_class in transaction.ended_runs:
            self._telemetry.count("oah_runs_settled_total", status=status, class_=run_class)
        for recorded in transaction.recorded_usage:
            count_usage(self._telemetry, recorded)


class Transaction:
    """A write transaction on locked sessions."""

    def __init__(self, database: Database, connection: Connection, ids: Sequence[SessionId]) -> None:
        self.connection = connection
        self.hot: Statements = database.statements(connection)
        self._counter_shard = database.part
        self._insert = postgresql.insert if database.dialect == "postgresql" else sqlite.insert
        self.sessions: Mapping[str, Sequence[Any]] = self.hot.lock(ids) if ids else {}
        """Locked session rows by ID, with values in `SESSION_COLUMNS` order."""
        self.dead_letter_counts: Counter[tuple[str, str]] = Counter()
        """Dead letter counts by kind and action, reported to telemetry after the commit."""
        self.ended_runs: list[tuple[RunStatus, str]] = []
        """Status and class of the runs that this transaction ended, reported to telemetry after the commit."""
        self.recorded_usage: list[RecordedUsage] = []
        """Additions to the usage totals, reported to telemetry after the commit."""
        self.queued_deltas: Counter[WorkspaceId] = Counter()
        """Changes to the workspaces' queued-run counters, written just before the commit."""

    def savepoint(self) -> Savepoint:
        """Start a savepoint."""
        return Savepoint(self)

    def read_queue_state(self, session_id: SessionId) -> SessionQueueState:
        """Return the session's queue state as seen by this transaction, or raise `NotFound`."""
        found = self.hot.read_queue_states([session_id]).get(session_id)
        if found is None:
            raise NotFound(f"session {session_id} not found")
        return found

    def now_iso(self) -> str:
        """Return the database time as an ISO 8601 string, for use in JSON columns."""
        timestamp = self.connection.execute(select(now())).scalar_one()
        return timestamp.astimezone(UTC).isoformat(timespec="microseconds")

    def insert_or_ignore(self, table: Table, **row: Any) -> None:
        """Insert a row unless it conflicts with an existing one."""
        self.connection.execute(self._insert(table).values(**row).on_conflict_do_nothing())

    def append_event(
        self,
        session_id: SessionId,
        kind: str,
        *,
        run_id: RunId | None = None,
        attempt: int = 0,
        data: Mapping[str, Any] | None = None,
    ) -> int:
        """Append an event to a locked session, enqueue its webhook deliveries and return its number."""
        return self.append_events([NewEvent(session_id, kind, run_id, attempt, data or {})])[0]

    def append_events(self, events: Sequence[NewEvent]) -> list[int]:
        """Append events as `append_event` does, with one insert for all."""
        if not events:
            return []
        numbers = [last + 1 for last in self._allocate("event_seq", [event.session_id for event in events])]
        numbered = list(zip(events, numbers, strict=True))
        rows = [{**event._asdict(), "data": dict(event.data), "number": number} for event, number in numbered]
        self.connection.execute(insert(run_events).values(at=now()), rows)
        if notified := [(event.session_id, n) for event, n in numbered if is_webhook_event(event.type, event.data)]:
            self.hot.enqueue_webhook_deliveries(notified)
        return numbers

    def allocate_positions(self, session_ids: Sequence[SessionId]) -> list[int]:
        """Allocate one queue position for each occurrence of a locked session."""
        return self._allocate("next_position", session_ids)

    def _allocate(self, counter: str, session_ids: Sequence[SessionId]) -> list[int]:
        """Increment a session counter once per occurrence, and return its value before each increment."""
        column, values, by_amount = sessions.c[counter], {}, defaultdict(list)
        for session_id, amount in Counter(session_ids).items():
            by_amount[amount].append(session_id)
        for amount, ids in by_amount.items():
            statement = update(sessions).where(sessions.c.id.in_(ids)).values({column: column + amount})
            for session_id, value in self.connection.execute(statement.returning(sessions.c.id, column)):
                values[session_id] = count(value - amount)
        return [next(values[session_id]) for session_id in session_ids]

    def append_step(self, run_id: RunId, attempt: int, kind: str, name: str, data: Mapping[str, Any]) -> None:
        """Append a step of a run whose session is locked."""
        self.append_steps([NewStepRow(run_id, attempt, kind, name, data)])

    def append_steps(self, steps: Sequence[NewStepRow]) -> None:
        """Append one step to each of several runs whose sessions are locked."""
        of_run = run_steps.c.run_id == bindparam("numbered_run")
        number = select(func.coalesce(func.max(run_steps.c.number), 0) + 1).where(of_run).scalar_subquery()
        rows = [{**step._asdict(), "data": dict(step.data), "numbered_run": step.run_id} for step in steps]
        self.connection.execute(insert(run_steps).values(number=number, at=now()).inline(), rows)

    def upsert(self, table: Table) -> Any:
        """Return a dialect-specific INSERT that supports ON CONFLICT."""
        return self._insert(table)

    def adjust_queued_count(self, session_id: SessionId, workspace_id: WorkspaceId, change: int) -> None:
        """Adjust the queued-run count of a locked session now, and that of its workspace at the commit."""
        self.adjust_queued_counts({(session_id, workspace_id): change})

    def adjust_queued_counts(self, changes: Mapping[tuple[SessionId, WorkspaceId], int]) -> None:
        """Adjust the counts of several sessions, with one statement for each distinct change."""
        by_change = defaultdict(list)
        for (session_id, workspace_id), change in changes.items():
            by_change[change].append(session_id)
            self.queued_deltas[workspace_id] += change
        for change, ids in by_change.items():
            self.connection.execute(
                update(sessions).where(sessions.c.id.in_(ids)).values(queued_count=sessions.c.queued_count + change)
            )

    def write_counts(self) -> None:
        """Write the counter changes in workspace ID order, as all writers do to avoid deadlocks."""
        for workspace_id, change in sorted(self.queued_deltas.items()):
            counter = self._insert(workspace_counters).values(
                workspace_id=workspace_id, part=self._counter_shard, queued=change
            )
            self.connection.execute(
                counter.on_conflict_do_update(
                    index_elements=["workspace_id", "part"],
                    set_={"queued": workspace_counters.c.queued + counter.excluded.queued},
                )
            )


class Savepoint:
    """Savepoint that also rolls back the transaction's in-memory counters."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        self._queued_deltas, self._dead_letter_counts = (
            transaction.queued_deltas.copy(),
            transaction.dead_letter_counts.copy(),
        )
        self._ended_count = len(transaction.ended_runs)
        self._usage_count = len(transaction.recorded_usage)
        self._nested = transaction.connection.begin_nested()

    def commit(self) -> None:
        """Release the savepoint, keeping its changes."""
        self._nested.commit()

    def rollback(self) -> None:
        """Undo the row and counter changes made since the savepoint."""
        self._nested.rollback()
        del self._transaction.recorded_usage[self._usage_count :]
        del self._transaction.ended_runs[self._ended_count :]
        self._transaction.queued_deltas, self._transaction.dead_letter_counts = (
            self._queued_deltas,
            self._dead_letter_counts,
        )


def build_write_result(
    queue_state: SessionQueueState,
    *,
    applied: bool,
    status: RunStatus | None = None,
    number: int = 0,
    voided: bool = False,
) -> RunTransitionResult:
    """Build the result of a write from the session's resulting queue state."""
    return RunTransitionResult(
        applied=applied,
        waiting=queue_state.waiting,
        held=queue_state.reasons,
        until_in=queue_state.until_in,
        event_number=number,
        status=status,
        voided=voided,
        priority=queue_state.priority,
    )
