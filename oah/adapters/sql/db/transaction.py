"""Base class and write transactions shared by the SQL repositories.

`HotTransaction` runs only constant statements, so PostgreSQL gets them prepared and in batches. It provides the
operations that most session changes need. `Transaction` also has a connection for any SQLAlchemy Core statement, and
sends each statement at once. Work that every turn of an agent causes belongs in a `HotTransaction`.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import cached_property
from itertools import count
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, Connection, Insert, Integer, Table, Text, bindparam, func, insert, select, update

from oah.adapters.sql.columns import Json, now
from oah.adapters.sql.db.constant import BulkInsert, Statement, build_upsert
from oah.adapters.sql.db.database import Database
from oah.adapters.sql.db.portable import COUNT_EVENTS, LOCK_SESSIONS
from oah.adapters.sql.db.rows import to_datetime
from oah.adapters.sql.db.run_log import RunDecision, log_decision
from oah.adapters.sql.db.statements import SessionQueueState, Statements
from oah.adapters.sql.db.usage_metrics import RecordedUsage, count_usage
from oah.adapters.sql.schema.runs import run_events, run_steps, sessions, workspace_counters, workspaces
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import RunStatus
from oah.core.policy.webhooks.delivery import is_webhook_event
from oah.errors import NotFound, OahError
from oah.ports.store.protocol import RunTransitionResult
from oah.ports.telemetry import Telemetry


def _assign_event(new: Mapping[str, ColumnElement[Any]]) -> dict[str, ColumnElement[Any]]:
    """Return the column values for one new event of a batch.

    The session's counter already includes the whole batch. The event's number is therefore the counter minus `later`,
    the number of that session's events that follow it in the batch.
    """
    last_number = select(sessions.c.event_seq).where(sessions.c.id == new["session"]).scalar_subquery()
    return {
        "session_id": new["session"],
        "number": last_number - new["later"],
        "run_id": new["run"],
        "attempt": new["of_attempt"],
        "type": new["kind"],
        "data": new["details"],
        "at": now(),
    }


def _build_counter_change(dialect: str) -> Insert:
    counter = build_upsert(dialect, workspace_counters)
    total = workspace_counters.c.queued + counter.excluded.queued
    return counter.on_conflict_do_update(index_elements=["workspace_id", "part"], set_={"queued": total})


_LAST_STEP = select(func.coalesce(func.max(run_steps.c.number), 0)).where(run_steps.c.run_id == bindparam("run"))
_THE_SESSION = update(sessions).filter_by(id=bindparam("session"))

NEXT_STEP_NUMBER = _LAST_STEP.scalar_subquery() + 1
"""The number for a new step of the run in the parameter `run`."""
_READ_CLOCK = Statement(select(now().label("now")))
_APPEND_EVENTS = BulkInsert(
    run_events,
    {"session": Text(), "later": Integer(), "run": Text(), "of_attempt": Integer(), "kind": Text(), "details": Json},
    _assign_event,
)
_APPEND_STEP = Statement(insert(run_steps).values(number=NEXT_STEP_NUMBER, at=now()).inline())
_TAKE_POSITIONS = Statement(
    _THE_SESSION.values(next_position=sessions.c.next_position + bindparam("count")).returning(
        sessions.c.id, sessions.c.next_position
    )
)
_COUNT_IN_SESSION = Statement(_THE_SESSION.values(queued_count=sessions.c.queued_count + bindparam("change")))
_COUNT_IN_WORKSPACE = Statement(_build_counter_change)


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
        self._workspace_names: dict[WorkspaceId, str] = {DEFAULT_WORKSPACE: DEFAULT_WORKSPACE}

    @contextmanager
    def _transaction(self, sessions_to_lock: Iterable[SessionId] = ()) -> Generator[Transaction]:
        """Open a write transaction and lock the given session rows in ID order."""
        with self._database.write() as connection:
            transaction = Transaction(self._database, connection, sorted(set(sessions_to_lock)))
            yield transaction
            transaction.write_counts()
        self._report_committed(transaction)

    @contextmanager
    def _hot_transaction(
        self, sessions_to_lock: Iterable[SessionId], *, reads_sessions: bool = True
    ) -> Generator[HotTransaction]:
        """Open a transaction for constant statements. The session locks are sent with its first statements.

        Without `reads_sessions`, the transaction's `sessions` stay empty, which saves loading their rows.
        """
        ids = sorted(set(sessions_to_lock))
        with self._database.hot() as sql:
            if not reads_sessions:
                sql.lock_only(ids)
            transaction = HotTransaction(sql, self._database.part, ids if reads_sessions else ())
            yield transaction
            transaction.write_counts()
        self._report_committed(transaction)

    def _report_committed(self, transaction: HotTransaction) -> None:
        for (kind, action), total in transaction.dead_letter_counts.items():
            self._telemetry.count("oah_dead_letters_total", total, kind=kind, what=action)
        for status, run_class in transaction.ended_runs:
            self._telemetry.count("oah_runs_settled_total", status=status, class_=run_class)
        for recorded in transaction.recorded_usage:
            count_usage(self._telemetry, recorded)
        for decision in transaction.decisions:
            log_decision(decision, self._name_workspace(decision.run.workspace_id))

    def _name_workspace(self, workspace_id: WorkspaceId) -> str:
        """Return a workspace's name for a log line, or its ID if that cannot be read. A name never changes."""
        if workspace_id not in self._workspace_names:
            with suppress(OahError), self._database.read() as connection:
                name = connection.scalar(select(workspaces.c.name).filter_by(id=workspace_id))
                self._workspace_names[workspace_id] = name or workspace_id
        return self._workspace_names.get(workspace_id, workspace_id)


class HotTransaction:
    """A write transaction of constant statements on locked sessions."""

    def __init__(self, sql: Statements, counter_shard: int, ids: Sequence[SessionId]) -> None:
        self.hot = sql
        self._counter_shard = counter_shard
        self._locked = sql.execute(LOCK_SESSIONS, sessions=ids) if ids else list[Any]
        self.dead_letter_counts: Counter[tuple[str, str]] = Counter()
        """Dead letter counts by kind and action, reported to telemetry after the commit."""
        self.ended_runs: list[tuple[RunStatus, str]] = []
        """Status and class of the runs that this transaction ended, reported to telemetry after the commit."""
        self.decisions: list[RunDecision] = []
        """Failures, recoveries and requeues, logged after the commit."""
        self.recorded_usage: list[RecordedUsage] = []
        """Additions to the usage totals, reported to telemetry after the commit."""
        self.queued_deltas: Counter[WorkspaceId] = Counter()
        """Changes to the workspaces' queued-run counters, written just before the commit."""

    @cached_property
    def sessions(self) -> Mapping[str, Sequence[Any]]:
        """The session rows at the time of the lock, by ID, with values in `SESSION_COLUMNS` order."""
        return {row.id: row for row in self._locked()}

    def read_queue_state(self, session_id: SessionId) -> SessionQueueState:
        """Return the session's queue state as seen by this transaction, or raise `NotFound`."""
        found = self.hot.read_queue_states([session_id]).get(session_id)
        if found is None:
            raise NotFound(f"session {session_id} not found")
        return found

    def read_time(self) -> datetime:
        """Return the database time after the statements so far."""
        [row] = self.hot.execute(_READ_CLOCK)()
        return to_datetime(row.now)

    def now_iso(self) -> str:
        """Return the database time as an ISO 8601 string, for use in JSON columns."""
        return self.read_time().isoformat(timespec="microseconds")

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
        """Append events as `append_event` does, in one batch."""
        return self.defer_events(events)()

    def defer_events(self, events: Sequence[NewEvent]) -> Callable[[], list[int]]:
        """Append events, and return a function that returns their numbers.

        Calling that function after the commit costs no extra round trip.
        """
        totals = Counter(event.session_id for event in events)
        by_total = defaultdict(list)
        for session_id, total in totals.items():
            by_total[total].append(session_id)
        counted = self.hot.execute_many(COUNT_EVENTS, [{"sessions": ids, "count": n} for n, ids in by_total.items()])
        rows: list[dict[str, Any]] = []
        for session_id, kind, run_id, attempt, data in events:
            totals[session_id] -= 1
            place = {"session": session_id, "later": totals[session_id]}
            rows.append({**place, "run": run_id, "of_attempt": attempt, "kind": kind, "details": dict(data)})
        self.hot.execute_many(_APPEND_EVENTS, rows)

        def list_numbers() -> list[int]:
            last = dict(counted())
            return [last[row["session"]] - row["later"] for row in rows]

        if notified := [index for index, event in enumerate(events) if is_webhook_event(event.type, event.data)]:
            numbers = list_numbers()
            self.hot.enqueue_webhook_deliveries([(events[index].session_id, numbers[index]) for index in notified])
        return list_numbers

    def allocate_positions(self, session_ids: Sequence[SessionId]) -> list[int]:
        """Allocate a position at the end of the session's queue for each entry of `session_ids`.

        The sessions must be locked. A session that is listed several times gets consecutive positions.
        """
        totals = Counter(session_ids)
        taken = self.hot.execute_many(_TAKE_POSITIONS, [{"session": each, "count": n} for each, n in totals.items()])
        positions = {row.id: count(row.next_position - totals[row.id]) for row in taken()}
        return [next(positions[session_id]) for session_id in session_ids]

    def append_step(self, run_id: RunId, attempt: int, kind: str, name: str, data: Mapping[str, Any]) -> None:
        """Append a step of a run whose session is locked."""
        self.append_steps([NewStepRow(run_id, attempt, kind, name, data)])

    def append_steps(self, steps: Sequence[NewStepRow]) -> None:
        """Append one step to each of several runs whose sessions are locked."""
        rows = [{**step._asdict(), "data": dict(step.data), "run": step.run_id} for step in steps]
        self.hot.execute_many(_APPEND_STEP, rows)

    def adjust_queued_count(self, session_id: SessionId, workspace_id: WorkspaceId, change: int) -> None:
        """Adjust the queued-run count of a locked session now, and that of its workspace at the commit."""
        self.adjust_queued_counts({(session_id, workspace_id): change})

    def adjust_queued_counts(self, changes: Mapping[tuple[SessionId, WorkspaceId], int]) -> None:
        """Adjust the queued-run counts of several locked sessions and their workspaces in one batch."""
        for (_, workspace_id), change in changes.items():
            self.queued_deltas[workspace_id] += change
        rows = [{"session": session_id, "change": change} for (session_id, _), change in changes.items()]
        self.hot.execute_many(_COUNT_IN_SESSION, rows)

    def lock_counts(self, workspace_ids: Iterable[str]) -> None:
        """Lock the counters of several workspaces in ID order, so that they can then be written in any order."""
        rows = [{"workspace_id": each, "part": self._counter_shard, "queued": 0} for each in sorted(workspace_ids)]
        self.hot.execute_many(_COUNT_IN_WORKSPACE, rows)

    def write_counts(self) -> None:
        """Write the counter changes in workspace ID order, as all writers do to avoid deadlocks."""
        rows = [
            {"workspace_id": workspace_id, "part": self._counter_shard, "queued": change}
            for workspace_id, change in sorted(self.queued_deltas.items())
        ]
        self.hot.execute_many(_COUNT_IN_WORKSPACE, rows)


class Transaction(HotTransaction):
    """A write transaction on locked sessions that can run any statement."""

    def __init__(self, database: Database, connection: Connection, ids: Sequence[SessionId]) -> None:
        super().__init__(database.statements(connection), database.part, ids)
        self.connection = connection

    def savepoint(self) -> Savepoint:
        """Start a savepoint."""
        return Savepoint(self)

    def insert_or_ignore(self, table: Table, **row: Any) -> None:
        """Insert a row unless it conflicts with an existing one."""
        self.connection.execute(self.upsert(table).values(**row).on_conflict_do_nothing())

    def upsert(self, table: Table) -> Any:
        """Return a dialect-specific INSERT that supports ON CONFLICT."""
        return build_upsert(self.connection.dialect.name, table)


class Savepoint:
    """Savepoint that also rolls back the transaction's in-memory counters."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        self._queued_deltas, self._dead_letter_counts = (
            transaction.queued_deltas.copy(),
            transaction.dead_letter_counts.copy(),
        )
        self._ended_count = len(transaction.ended_runs)
        self._decision_count = len(transaction.decisions)
        self._usage_count = len(transaction.recorded_usage)
        self._nested = transaction.connection.begin_nested()

    def commit(self) -> None:
        """Release the savepoint, keeping its changes."""
        self._nested.commit()

    def rollback(self) -> None:
        """Undo the row and counter changes made since the savepoint."""
        self._nested.rollback()
        del self._transaction.recorded_usage[self._usage_count :]
        del self._transaction.decisions[self._decision_count :]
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
