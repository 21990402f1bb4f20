"""Convert rows from either dialect to core model objects.

The column lists define the order that queries must return.
"""

import json
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from oah.adapters.sql.columns import from_us
from oah.adapters.sql.db.decoding import decode_or, row_decoder
from oah.adapters.sql.db.session_fields import SESSION_TEMPLATE, decode_options
from oah.adapters.sql.schema.runs import NEVER
from oah.core.model.access.workspace import ApiKey, Scope, SignInKind, Workspace
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fields import RETRY_SHAPE
from oah.core.model.ids import ClaimToken, KeyId, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.messaging.message import WakeMode
from oah.core.model.repositories.repository import Checkout, from_stored
from oah.core.model.runs.event import Event
from oah.core.model.runs.report import report_from_dict, usage_from_dict
from oah.core.model.runs.run import (
    Attempt,
    OrderMode,
    RecoveryState,
    Run,
    RunClass,
    RunError,
    RunKind,
    RunStatus,
    StartReason,
    Step,
    StopReason,
)
from oah.core.model.sessions.session import HoldReason, Session, SessionState
from oah.core.model.storage.home import session_home_from_dict, worktree_from_dict
from oah.core.policy.recovery.lost_runs import parse_strategy

RUN_COLUMNS = (
    "id", "session_id", "workspace_id", "position", "class", "status", "input", "created_at", "queued_at", "deferred",
    "due_at", "attempt", "recovery_attempts", "failed_attempts", "max_retries", "timeout_ms", "deadline_at",
    "parent_run_id", "worker_id", "claim_token", "cancel_requested_at", "cancel_requested_by", "result", "result_blob",
    "exit_code", "error_code", "error_message", "recovery", "recovery_state", "note", "metadata", "started_at",
    "ended_at", "order_mode", "start_by", "idle_timeout_ms", "step_timeout_ms", "retry", "recovery_strategy",
    "recovery_max_attempts", "stop_reason", "voided", "kind", "priority", "report", "options", "actor",
    "settings_version",
)  # fmt: skip
SESSION_COLUMNS = (
    "id", "workspace_id", "pool", "agent", "state", "created_at", "queued_count", "event_seq", "holds", "session_ref",
    "home", "cwd", "env", "title", "labels", "metadata", "closed_at", "worktree", "wake", "wake_failures", "wake_after",
    "wake_stopped", "wake_run_id", "unsettled", "parent_run_id", "usage", "has_uploads", "options", "checkout",
    "actor", "caller_key", "former_secrets",
)  # fmt: skip
WORKSPACE_COLUMNS = (
    "id", "name", "created_at", "weight", "max_active_runs", "max_queued_runs", "recovery_strategy",
    "recovery_max_attempts", "answers", "worktree", "runs_per_minute", "runs_burst", "defaults", "allowed_hosts",
    "idle_session_days",
)  # fmt: skip
KEY_COLUMNS = ("id", "name", "workspace_id", "scopes", "created_at", "expires_at", "revoked_at", "person", "sign_in")
EVENT_COLUMNS = ("session_id", "number", "run_id", "attempt", "type", "data", "at")
ATTEMPT_COLUMNS = (
    "run_id", "attempt", "reason", "worker_id", "agent", "home", "recording_blob", "started_at", "ended_at", "outcome",
    "agent_reason",
)  # fmt: skip

STEP_COLUMNS = (
    "run_id", "number", "attempt", "kind", "name", "data", "at", "deadline_at", "ended_at", "outcome",
)  # fmt: skip


def join_columns(columns: Sequence[str], prefix: str = "") -> str:
    """Join column names for use in SQL, each with an optional prefix such as `r.`."""
    return ", ".join(prefix + column for column in columns)


def to_optional_datetime(value: Any) -> datetime | None:
    """Convert a nullable timestamp from either dialect to a UTC datetime."""
    if value is None:
        return None
    if isinstance(value, int):
        return from_us(value)
    found: datetime = value.astimezone(UTC)
    return found


def to_datetime(value: Any) -> datetime:
    """Convert a non-null timestamp from either dialect to a UTC datetime."""
    found = to_optional_datetime(value)
    assert found is not None  # the column is NOT NULL
    return found


def duration_from_ms(milliseconds: int | None) -> timedelta | None:
    """Convert optional milliseconds to a timedelta."""
    return None if milliseconds is None else timedelta(milliseconds=milliseconds)


def decode_json(value: Any) -> Any:
    """Decode a JSON column unless the driver has already done so."""
    if isinstance(value, str):
        return {} if value == "{}" else json.loads(value)
    return value


def decode_object(value: Any) -> Any:
    """Decode a JSON column that must hold an object or null. Use this for values that affect execution."""
    if isinstance(found := decode_json(value), dict | None):
        return found
    raise TypeError(f"expected a JSON object, got {type(found).__name__}")


def decode_description(value: Any) -> dict[str, Any]:
    """Decode a JSON object that does not affect execution, such as labels. An invalid value is read as empty."""
    return decode_or(decode_object, value, None) or {}


def decode_objects(value: Any) -> list[dict[str, Any]]:
    """Decode a JSON list of objects that does not affect execution. An invalid value is read as empty."""
    return decode_or(lambda items: [{**each} for each in decode_json(items)], value, [])


def _decode_names(value: Any) -> tuple[str, ...] | None:
    """Decode a list of hosts or secrets. A damaged one raises TypeError, so that it is never taken for no list."""
    names = decode_json(value)
    if names is None:
        return None
    if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        raise TypeError("expected a JSON list of names")
    return tuple(names)


def _decode_recovery(value: Any) -> dict[str, Any] | None:
    """Decode a run's recovery record, and check the parts that later recoveries build on."""
    record: dict[str, Any] | None = decode_object(value)
    if record:
        counts = (record.get("manual_requeue_count", 0), *(record.get("total") or {}).values())
        if not (all(type(count) is int for count in counts) and isinstance(record.get("history") or [], list)):
            raise TypeError("the recovery record has an invalid counter or history")
    return record


def decode_holds(value: Any) -> dict[HoldReason, datetime | None]:
    """Decode the `holds` column into a mapping from reason to end time."""
    if value in ("{}", {}, None):
        return {}
    return {HoldReason(reason): to_optional_datetime(end) for reason, end in decode_json(value).items()}


def _decode_limit(value: Any) -> datetime | None:
    """Decode a due time or a start limit. A run that waits for other runs has neither yet."""
    timestamp = to_optional_datetime(value)
    return None if timestamp is None or timestamp >= NEVER else timestamp


@row_decoder
def run_from_row(row: Sequence[Any], heartbeat: Any = None) -> Run:
    """Build a run from a row in `RUN_COLUMNS` order. `heartbeat` is the owner row's `seen_at`."""
    (
        run_id, session_id, workspace_id, position, run_class, status, text, created, queued, deferred, due, attempt,
        recoveries, failures, retries, timeout_ms, deadline, parent, worker, token, cancel_at, cancel_by, result, blob,
        exit_code, error_code, error_message, recovery, recovery_state, note, metadata, started, ended,
        order_mode, start_by, idle_ms, step_ms, retry, strategy, max_attempts, stop_reason, voided, kind, priority,
        report, options, actor, settings_version,
    ) = row  # fmt: skip
    return Run(
        id=RunId(run_id),
        session_id=SessionId(session_id),
        workspace_id=WorkspaceId(workspace_id),
        position=position,
        run_class=RunClass(run_class),
        status=RunStatus(status),
        input=text,
        created_at=to_datetime(created),
        queued_at=to_datetime(queued),
        deferred=bool(deferred),
        due_at=_decode_limit(due),
        attempt=attempt,
        recovery_attempts=recoveries,
        failed_attempts=failures,
        max_retries=retries,
        timeout=duration_from_ms(timeout_ms),
        deadline_at=to_optional_datetime(deadline),
        parent_run_id=None if parent is None else RunId(parent),
        worker_id=None if worker is None else WorkerId(worker),
        claim_token=None if token is None else ClaimToken(token),
        cancel_requested_at=to_optional_datetime(cancel_at),
        cancel_requested_by=cancel_by,
        result=result,
        result_blob=blob,
        exit_code=exit_code,
        error=None if error_code is None else RunError(error_code, error_message or ""),
        recovery=None if recovery is None else decode_or(_decode_recovery, recovery, None),
        recovery_state=None if recovery_state is None else RecoveryState(recovery_state),
        note=note,
        metadata=decode_description(metadata),
        priority=priority,
        options=decode_object(decode_json(options) or {}),
        report=report_from_dict(decode_object(report)),
        order_mode=OrderMode(order_mode),
        start_by=_decode_limit(start_by),
        idle_timeout=duration_from_ms(idle_ms),
        step_timeout=duration_from_ms(step_ms),
        retry=None if retry is None else RETRY_SHAPE.read(decode_object(retry)),
        recovery_strategy=strategy,
        recovery_max_attempts=max_attempts,
        stop_reason=None if stop_reason is None else StopReason(stop_reason),
        voided=bool(voided),
        kind=RunKind(kind),
        settings_version=settings_version,
        actor=actor,
        started_at=to_optional_datetime(started),
        ended_at=to_optional_datetime(ended),
        heartbeat_at=to_optional_datetime(heartbeat),
    )


@row_decoder
def session_from_row(row: Sequence[Any]) -> Session:
    """Build a session from a row in `SESSION_COLUMNS` order."""
    (
        session_id, workspace_id, pool, agent, state, created, queued_count, event_seq, holds, session_ref, home, cwd,
        env, title, labels, metadata, closed, worktree, wake, wake_failures, wake_after, wake_stopped, wake_run,
        unsettled, parent, usage, has_uploads, options, checkout, actor, key, former_secrets,
    ) = row  # fmt: skip
    return Session(
        id=SessionId(session_id),
        workspace_id=WorkspaceId(workspace_id),
        lane=Lane(pool, agent),
        state=SessionState(state),
        created_at=to_datetime(created),
        queued_count=queued_count,
        event_seq=event_seq,
        holds=decode_holds(holds),
        session_ref=session_ref,
        home=session_home_from_dict(decode_object(home)),
        cwd=cwd,
        worktree=worktree_from_dict(decode_object(worktree)),
        env=decode_object(env) or {},
        title=title,
        labels=decode_description(labels),
        metadata=decode_description(metadata),
        closed_at=to_optional_datetime(closed),
        wake=WakeMode(wake),
        wake_failures=wake_failures,
        wake_after=to_optional_datetime(wake_after),
        wake_stopped=wake_stopped,
        wake_run_id=None if wake_run is None else RunId(wake_run),
        unsettled=unsettled,
        usage=usage_from_dict(decode_object(usage)),
        checkout=None if checkout is None else from_stored(Checkout, decode_object(checkout)),
        has_uploads=bool(has_uploads),
        key=key,
        former_secrets=frozenset(_decode_names(former_secrets) or ()),
        actor=actor,
        options=decode_options(decode_object(decode_json(options) or {})),
        parent_run_id=None if parent is None else RunId(parent),
    )


@row_decoder
def workspace_from_row(row: Sequence[Any]) -> Workspace:
    """Build a workspace from a row in `WORKSPACE_COLUMNS` order."""
    (
        workspace_id,
        name,
        created,
        weight,
        active,
        queued,
        strategy,
        max_attempts,
        answers,
        worktree,
        per_minute,
        burst,
        defaults,
        allowed_hosts,
        idle_days,
    ) = row
    return Workspace(
        id=WorkspaceId(workspace_id),
        name=name,
        created_at=to_datetime(created),
        weight=weight,
        runs_per_minute=per_minute,
        runs_burst=burst,
        idle_session_days=idle_days,
        defaults=SESSION_TEMPLATE.decode(decode_object(defaults) or {}),
        allowed_hosts=_decode_names(allowed_hosts),
        max_active_runs=active,
        max_queued_runs=queued,
        recovery_strategy=parse_strategy(strategy),
        recovery_max_attempts=max_attempts,
        answers=tuple({**rule} for rule in decode_json(answers) or ()),
        worktree=worktree_from_dict(decode_object(worktree)),
    )


@row_decoder
def api_key_from_row(row: Sequence[Any]) -> ApiKey:
    """Build an API key from a row in `KEY_COLUMNS` order."""
    key_id, name, workspace_id, scopes, created, expires, revoked, person, sign_in = row
    return ApiKey(
        id=KeyId(key_id),
        name=name,
        workspace_id=None if workspace_id is None else WorkspaceId(workspace_id),
        scopes=frozenset(Scope(scope) for scope in decode_json(scopes)),
        created_at=to_datetime(created),
        expires_at=to_optional_datetime(expires),
        revoked_at=to_optional_datetime(revoked),
        person=person,
        sign_in=None if sign_in is None else SignInKind(sign_in),
    )


@row_decoder
def event_from_row(row: Sequence[Any]) -> Event:
    """Build an event from a row in `EVENT_COLUMNS` order."""
    session_id, number, run_id, attempt, kind, data, at = row
    found: Mapping[str, Any] = decode_description(data)
    run = None if run_id is None else RunId(run_id)
    return Event(SessionId(session_id), number, run, attempt, kind, found, to_datetime(at))


@row_decoder
def step_from_row(row: Sequence[Any]) -> Step:
    """Build a step from a row in `STEP_COLUMNS` order."""
    run_id, number, attempt, kind, name, data, at, deadline, ended, outcome = row
    when = (to_datetime(at), to_optional_datetime(deadline), to_optional_datetime(ended))
    return Step(RunId(run_id), number, attempt, kind, name, decode_description(data), *when, outcome)


@row_decoder
def attempt_from_row(row: Sequence[Any]) -> Attempt:
    """Build an attempt from a row in `ATTEMPT_COLUMNS` order."""
    run_id, attempt, reason, worker, agent, home, recording, started, ended, outcome, agent_reason = row
    return Attempt(
        run_id=RunId(run_id),
        attempt=attempt,
        reason=StartReason(reason),
        worker_id=WorkerId(worker),
        agent=agent or "",
        home=home,
        recording_blob=recording,
        started_at=to_datetime(started),
        ended_at=to_optional_datetime(ended),
        outcome=outcome,
        agent_reason=agent_reason,
    )
