"""Fire schedules, writing each run and its firing record in one transaction."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from sqlalchemy import Connection, RowMapping, Select, case, delete, exists, false, func, select, text, update

from oah.adapters.sql.changes import put_firing
from oah.adapters.sql.columns import MICROSECOND, now
from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.errors import translate_sql_error
from oah.adapters.sql.db.rows import to_datetime, to_optional_datetime
from oah.adapters.sql.db.text import sanitize_optional_text
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.runs.session_keys import locked_key
from oah.adapters.sql.runs.session_settings import give_own_settings
from oah.adapters.sql.runs.sessions import insert_keyed_session, insert_session
from oah.adapters.sql.runs.submit import submit_in_transaction
from oah.adapters.sql.schema.fleet import FIRING, schedule_firings, schedules
from oah.adapters.sql.schema.runs import ACTIVE, runs
from oah.core.model.ids import RunId, WorkspaceId
from oah.core.model.runs.overlap import Overlap
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import Session
from oah.errors import Conflict, NotFound, RequestError
from oah.features.schedules.model import WITH_RUN, Firing, FiringOutcome, Schedule, build_refused_firing
from oah.features.schedules.rules.deliveries import (
    LIMIT_WINDOW,
    REPEAT_WINDOW,
    Delivery,
    RecentDeliveries,
    find_obstacle,
)
from oah.features.schedules.rules.stalled import FruitlessFirings
from oah.features.schedules.sql.definitions import audit_schedule, schedule_from_row
from oah.features.schedules.sql.fruitless import read_fruitless_firings
from oah.features.schedules.sql.records import DueRun, DueSchedule, FireResult, NextFiring
from oah.ports.store.changes import DueChange
from oah.ports.store.protocol import AcceptedRun, SubmitLimits

_FIRED_RUNS = select(runs.c.id).where(runs.c.id == schedule_firings.c.run_id)
_IS_STOPPED = runs.c.cancel_requested_at.is_not(None)
_AWAITS_STOP = case(
    (
        schedules.c.overlap == Overlap.CANCEL_PREVIOUS.value,
        _FIRED_RUNS.where(schedule_firings.c.schedule_id == schedules.c.id, text(ACTIVE), _IS_STOPPED).exists(),
    ),
    else_=false(),
)
"""Matches the schedules that fire only once their cancelled run has stopped."""


class FiringRepository(Repository):
    """Repository for schedule firings."""

    def firings(self, schedule_id: str, *, limit: int = 100) -> list[Firing]:
        """List a schedule's firings, newest first."""
        statement = _select_firings(schedule_id).order_by(schedule_firings.c.fire_at.desc()).limit(limit)
        with self._database.read() as connection:
            return decode_readable(_firing_from_row, connection.execute(statement).mappings())

    def list_due_schedules(self, *, limit: int) -> tuple[datetime, list[DueSchedule]]:
        """Return the database time and the schedules due at that time, most overdue first."""
        statement = (
            select(schedules)
            .where(text(FIRING), schedules.c.next_at <= now(), ~_AWAITS_STOP)
            .order_by(schedules.c.next_at, schedules.c.id)
            .limit(limit)
        )
        with self._database.read() as connection:
            found = decode_readable(schedule_from_row, connection.execute(statement).mappings())
            at = to_datetime(to_optional_datetime(connection.execute(select(now())).scalar_one()))
            return at, [_describe_due(connection, each) for each in found]

    def list_next_firings(self) -> tuple[datetime, list[NextFiring]]:
        """Return the database time and the next fire time of each schedule that is not paused."""
        columns = (schedules.c.name, schedules.c.cron, schedules.c.timezone, schedules.c.next_at)
        statement = select(schedules.c.id.label("schedule_id"), *columns).where(text(FIRING))
        with self._database.read() as connection:
            found = [NextFiring(**row) for row in connection.execute(statement).mappings()]
            return connection.execute(select(now())).scalar_one(), found

    def list_fruitless(self, workspace_id: WorkspaceId | None, at: datetime) -> list[FruitlessFirings]:
        """List the schedules whose latest firings have produced no run."""
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            return read_fruitless_firings(connection, workspace_id, at)

    def move_back(self, stored: NextFiring, *, to: datetime) -> bool:
        """Give a schedule an earlier next time, and delete its future firings without a run, so that those times fire.

        Returns False and writes nothing if the schedule has changed since it was read, or if `to` has passed.
        """
        unchanged = update(schedules).filter_by(
            id=stored.schedule_id, cron=stored.cron, timezone=stored.timezone, next_at=stored.next_at
        )
        firing = schedule_firings.c
        premature = (firing.schedule_id == stored.schedule_id, firing.fire_at > now(), firing.outcome.not_in(WITH_RUN))
        with self._database.write() as connection:
            if connection.execute(unchanged.where(now() < to).values(next_at=to)).rowcount != 1:
                return False
            connection.execute(delete(schedule_firings).where(*premature))
            return True

    def fire(
        self,
        schedule: Schedule,
        firings: Sequence[Firing],
        *,
        due: DueRun | DueChange | None,
        next_at: datetime | None,
        limits: SubmitLimits,
        keep: int,
    ) -> FireResult | None:
        """Submit the due run, record its firing along with `firings`, and advance the schedule atomically.

        Returns None and writes nothing if the schedule was fired or changed since it was read. A rejected run is
        recorded in its firing and leaves no session. A fire time never gets a second run. Only the newest `keep`
        firings are retained. Raises Conflict `session_closed`, and writes nothing, if a key has left the run's session.
        """
        # A compare-and-set on `next_at` and `updated_at` guards the change: a competing leader waits for the row lock
        # and then gets None.
        conditions = (
            schedules.c.id == schedule.id,
            schedules.c.next_at == schedule.next_at,
            schedules.c.updated_at == schedule.updated_at,
        )
        with self._transaction() as transaction:
            connection = transaction.connection
            if connection.execute(update(schedules).where(*conditions).values(next_at=next_at)).rowcount != 1:
                return None
            accepted = None
            if due is not None and not _has_fired(connection, schedule, due.fire_at):
                firing, accepted = _start(transaction, schedule, due, limits)
                firings = [*firings, firing]
                if firing.outcome is FiringOutcome.SUBMITTED:
                    ran = update(schedules).where(schedules.c.id == schedule.id).values(last_at=due.fire_at)
                    connection.execute(ran)
            for each in firings:
                _insert_firing(transaction, each)
            _trim_history(connection, schedule, keep)
            return FireResult(firings=firings, accepted=accepted)

    def trigger(
        self, schedule: Schedule, due: DueRun | DueChange, *, limits: SubmitLimits, by: str, key: str | None = None
    ) -> FireResult:
        """Start the due work and record one manual firing, without advancing the schedule.

        If a firing has the idempotency `key` already, returns that one and starts nothing. Raises NotFound or any
        submit error, in which case nothing is written.
        """
        # The schedule is locked, so that a concurrent delete leaves no orphaned firing, and a key is used once.
        with self._transaction() as transaction:
            connection = transaction.connection
            _lock_schedule(connection, schedule)
            same_key = _select_firings(schedule.id).where(schedule_firings.c.idempotency_key == key)
            if key is not None and (earlier := connection.execute(same_key).mappings().first()) is not None:
                return FireResult(firings=[_firing_from_row(earlier)], accepted=None)
            accepted = None
            if isinstance(due, DueChange):
                firing = _start_change(transaction, due, FiringOutcome.TRIGGERED)
            else:
                result = _submit_due_run(transaction, due, limits)
                if isinstance(result, RequestError):
                    raise result
                accepted = result
                firing = _build_firing(schedule, due.fire_at, FiringOutcome.TRIGGERED, accepted, detail=by)
            _insert_firing(transaction, firing, key)
            details = {} if firing.run_id is None else {"run_id": firing.run_id}
            audit_schedule(connection, schedule, by, "triggered", **details)
            return FireResult(firings=[firing], accepted=accepted)

    def deliver(
        self, schedule: Schedule, delivery: Delivery, due: DueRun | RequestError, *, limits: SubmitLimits, keep: int
    ) -> FireResult:
        """Decide on a delivery under the schedule's lock, and write its session, its run and its firing atomically.

        `due` is the prepared run, or the reason why there can be none. Raises NotFound. Raises Conflict, and writes
        nothing, if the schedule or the holder of the session key has changed since the run was prepared.
        """
        with self._transaction() as transaction:
            connection = transaction.connection
            if _lock_schedule(connection, schedule) != schedule.updated_at:
                raise Conflict(f"schedule '{schedule.name}' was modified concurrently", code="schedule_changed")
            at = _choose_time(connection, schedule)
            if obstacle := find_obstacle(schedule, delivery, _read_recent(connection, schedule, delivery, at)):
                outcome, detail = obstacle
                result = FireResult(
                    firings=[Firing(schedule_id=schedule.id, fire_at=at, outcome=outcome, detail=detail)]
                )
            else:
                result = _start_delivery(transaction, schedule, due, at, limits)
            _insert_firing(transaction, result.firings[0], delivery.digest if result.accepted else None)
            _trim_history(connection, schedule, keep, runs_since=at - REPEAT_WINDOW)
            return result


def _choose_time(connection: Connection, schedule: Schedule) -> datetime:
    """Return the database's time, or the next one that no firing of the locked schedule has."""
    at: datetime = connection.execute(select(now())).scalar_one()
    while _has_fired(connection, schedule, at):
        at += MICROSECOND
    return at


def _read_recent(connection: Connection, schedule: Schedule, delivery: Delivery, at: datetime) -> RecentDeliveries:
    firing = schedule_firings.c
    started = select(firing.run_id).filter_by(schedule_id=schedule.id, outcome=FiringOutcome.SUBMITTED.value)
    equal = started.where(firing.idempotency_key == delivery.digest, firing.fire_at > at - REPEAT_WINDOW)
    counted = started.with_only_columns(func.count(firing.run_id)).where(firing.fire_at.between(at - LIMIT_WINDOW, at))
    return RecentDeliveries(connection.scalar(equal.limit(1)), connection.execute(counted).scalar_one())


def _start_delivery(
    transaction: Transaction, schedule: Schedule, due: DueRun | RequestError, at: datetime, limits: SubmitLimits
) -> FireResult:
    result = due if isinstance(due, RequestError) else _submit_due_run(transaction, due, limits)
    if isinstance(result, RequestError):
        if result is not due and result.code in ("session_closed", "session_key_taken"):
            raise result
        return FireResult(firings=[build_refused_firing(schedule, at, result)], refusal=result)
    transaction.connection.execute(update(schedules).filter_by(id=schedule.id).values(last_at=at))
    return FireResult(firings=[_build_firing(schedule, at, FiringOutcome.SUBMITTED, result)], accepted=result)


def _select_firings(schedule_id: str) -> Select[Any]:
    run_status = select(runs.c.status).where(runs.c.id == schedule_firings.c.run_id).scalar_subquery()
    return select(schedule_firings, run_status.label("run_status")).where(schedule_firings.c.schedule_id == schedule_id)


def _lock_schedule(connection: Connection, schedule: Schedule) -> datetime:
    """Lock a schedule, and return the time of its latest change."""
    found = select(schedules.c.updated_at).where(schedules.c.id == schedule.id).with_for_update()
    if (updated_at := connection.scalar(found)) is None:
        raise NotFound(f"schedule '{schedule.name}' not found")
    return to_datetime(updated_at)


def _start(
    transaction: Transaction, schedule: Schedule, due: DueRun | DueChange, limits: SubmitLimits
) -> tuple[Firing, AcceptedRun | None]:
    if isinstance(due, DueChange):
        return _start_change(transaction, due, FiringOutcome.SUBMITTED), None
    result = _submit_due_run(transaction, due, limits)
    if isinstance(result, RequestError):
        if due.keyed is not None and result.code == "session_closed":
            raise result
        return build_refused_firing(schedule, due.fire_at, result), None
    return _build_firing(schedule, due.fire_at, FiringOutcome.SUBMITTED, result), result


def _start_change(transaction: Transaction, due: DueChange, outcome: FiringOutcome) -> Firing:
    put_firing(transaction, due.firing)
    return Firing(schedule_id=due.firing.schedule_id, fire_at=due.fire_at, outcome=outcome, detail=due.detail)


def _submit_due_run(transaction: Transaction, due: DueRun, limits: SubmitLimits) -> AcceptedRun | RequestError:
    """Submit a scheduled run in a savepoint, so that a rejection also rolls back any session created for it."""
    savepoint = transaction.savepoint()
    try:
        if due.session is not None:
            _create_session(transaction, due.session, due.new_key)
        result = submit_in_transaction(transaction.hot, due.run, limits)
        if isinstance(result, RequestError):
            raise result
        if due.keyed is not None and due.keyed.settings is not None:
            give_own_settings(transaction.connection, due.keyed.settings, result.run.id)
        if due.session is not None and due.new_key is None:  # a per-run session accepts no further runs
            transitions.close_session(transaction, due.session.id)
    except Exception as error:
        mapped = translate_sql_error(error)
        if not isinstance(mapped, RequestError):
            raise
        savepoint.rollback()
        return mapped
    savepoint.commit()
    return result


def _create_session(transaction: Transaction, session: Session, key: str | None) -> None:
    if key is None:
        insert_session(transaction.connection, session)
        return
    with locked_key(transaction, session.workspace_id, key) as holder:
        if holder is not None:
            raise Conflict(f"session {holder} has taken the key", code="session_key_taken")
        insert_keyed_session(transaction, session, key)


def _has_fired(connection: Connection, schedule: Schedule, fire_at: datetime) -> bool:
    """Return whether this fire time is already recorded, which happens if the schedule was moved back."""
    conditions = (schedule_firings.c.schedule_id == schedule.id, schedule_firings.c.fire_at == fire_at)
    return connection.execute(select(schedule_firings.c.fire_at).where(*conditions)).first() is not None


def _insert_firing(transaction: Transaction, firing: Firing, key: str | None = None) -> None:
    transaction.insert_or_ignore(
        schedule_firings,
        schedule_id=firing.schedule_id,
        fire_at=firing.fire_at,
        at=now(),
        outcome=firing.outcome.value,
        run_id=firing.run_id,
        detail=sanitize_optional_text(firing.detail),
        idempotency_key=key,
    )


def _trim_history(connection: Connection, schedule: Schedule, keep: int, *, runs_since: datetime | None = None) -> None:
    """Delete all but the newest `keep` firings, except those whose run is unfinished or began after `runs_since`."""
    kept = (
        select(schedule_firings.c.fire_at)
        .where(schedule_firings.c.schedule_id == schedule.id)
        .order_by(schedule_firings.c.fire_at.desc())
        .offset(keep)
        .limit(1)
    )
    oldest = connection.execute(kept).scalar_one_or_none()
    if oldest is not None:
        old = (schedule_firings.c.schedule_id == schedule.id, schedule_firings.c.fire_at <= oldest)
        is_unfinished = exists().where(runs.c.id == schedule_firings.c.run_id, runs.c.ended_at.is_(None))
        has_run = schedule_firings.c.run_id.is_not(None)
        is_recent = false() if runs_since is None else has_run & (schedule_firings.c.fire_at > runs_since)
        connection.execute(delete(schedule_firings).where(*old, ~is_recent, ~is_unfinished))


def _describe_due(connection: Connection, schedule: Schedule) -> DueSchedule:
    if schedule.overlap is Overlap.QUEUE:
        return DueSchedule(schedule)
    own = _FIRED_RUNS.where(schedule_firings.c.schedule_id == schedule.id)
    unfinished = connection.scalars(own.where(runs.c.ended_at.is_(None)).order_by(schedule_firings.c.fire_at))
    due = DueSchedule(schedule, tuple(unfinished))
    if schedule.overlap is not Overlap.CANCEL_PREVIOUS:
        return due
    return replace(
        due, stopped_at=connection.scalar(own.with_only_columns(func.max(runs.c.ended_at)).where(_IS_STOPPED))
    )


def _build_firing(
    schedule: Schedule, fire_at: datetime, outcome: FiringOutcome, accepted: AcceptedRun, *, detail: str | None = None
) -> Firing:
    return Firing(schedule_id=schedule.id, fire_at=fire_at, outcome=outcome, run_id=accepted.run.id, detail=detail)


@row_decoder
def _firing_from_row(row: RowMapping) -> Firing:
    return Firing(
        schedule_id=row["schedule_id"],
        fire_at=to_datetime(row["fire_at"]),
        at=to_optional_datetime(row["at"]),
        outcome=FiringOutcome(row["outcome"]),
        run_id=None if row["run_id"] is None else RunId(row["run_id"]),
        run_status=None if row["run_status"] is None else RunStatus(row["run_status"]),
        detail=row["detail"],
    )
