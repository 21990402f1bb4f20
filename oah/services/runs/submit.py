"""Validate runs, commit them to SQL and enqueue them in Redis.

A run is accepted once it is committed. Enqueueing is best effort, and the relay retries failures.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, field
from datetime import datetime
from typing import Any

from oah.core.model.ids import EpochId, RunId, SessionId, WorkspaceId
from oah.core.model.record import record
from oah.core.model.retry_schema import parse_retry_options
from oah.core.model.run import COMMAND_METADATA_KEY, OnBusy, OrderMode, RunClass
from oah.core.policy import admission
from oah.errors import EpochMismatch, InvalidRequest, RequestError
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.store.children import ParentAttempt
from oah.ports.store.protocol import AcceptedRun, NewRun, RunStore, Store, SubmissionStore, SubmitLimits
from oah.services.dispatch.placement import SessionPlacement
from oah.services.dispatch.relay import build_enqueue_entry

_CANONICAL_JSON = json.JSONEncoder(sort_keys=True, separators=(",", ":"))


@record
class SubmitRequest:
    """An unvalidated request to submit a run."""

    _: KW_ONLY
    session_id: SessionId
    input: str
    run_class: RunClass = RunClass.INTERACTIVE
    delay_seconds: float | None = None
    run_at: datetime | None = None
    timeout_seconds: float | None = None
    deadline: datetime | None = None
    start_timeout_seconds: float | None = None
    idle_timeout_seconds: float | None = None
    step_timeout_seconds: float | None = None
    max_retries: int | None = None
    retry: Mapping[str, Any] | None = None
    recovery_strategy: str | None = None
    recovery_max_attempts: int | None = None
    order: OrderMode = OrderMode.STRICT
    priority: int = 0
    on_busy: OnBusy = OnBusy.ENQUEUE
    parent_run_id: RunId | None = None
    command: bool = False
    """Whether the agent may interpret the input as one of its own commands."""
    metadata: Mapping[str, Any] = field(default_factory=dict)
    idempotency_key: str | None = None


def prepare(
    store: RunStore,
    clock: Clock,
    ids: Ids,
    asked: SubmitRequest,
    *,
    workspace_id: WorkspaceId,
    rules: admission.Rules,
    by: str = "",
    parent: ParentAttempt | None = None,
) -> NewRun:
    """Validate a request and build an unsaved run.

    `parent` identifies the submitting attempt for a child run. SQL is read only to check that a parent run is in the
    same workspace. Raises `InvalidRequest`, `PayloadTooLarge` or `NotFound`.
    """
    _validate_on_busy(asked)
    delay = admission.validate_duration(asked.delay_seconds, field_name="delay_seconds", rules=rules, zero=True)
    if delay is not None and asked.run_at is not None:
        raise InvalidRequest("delay_seconds and run_at are mutually exclusive")
    if asked.max_retries is not None and not 0 <= asked.max_retries <= rules.retries:
        raise InvalidRequest(f"max_retries must be 0 to {rules.retries}")
    if asked.retry:
        parse_retry_options(asked.retry)
    text = admission.validate_run_input(asked.input, rules)
    now = clock.now()
    if asked.parent_run_id is not None:
        store.get_run(asked.parent_run_id, workspace_id)
    key = admission.validate_idempotency_key(asked.idempotency_key)
    return NewRun(
        id=RunId(ids.new("run")),
        workspace_id=workspace_id,
        session_id=asked.session_id,
        input=text,
        run_class=asked.run_class,
        delay=delay or None,
        due_at=admission.validate_timestamp(asked.run_at, field_name="run_at", now=now, rules=rules),
        timeout=admission.validate_duration(asked.timeout_seconds, field_name="timeout_seconds", rules=rules),
        deadline_at=admission.validate_timestamp(asked.deadline, field_name="deadline", now=now, rules=rules),
        max_retries=asked.max_retries,
        parent_run_id=asked.parent_run_id,
        order_mode=asked.order,
        priority=admission.validate_priority(asked.priority),
        start_timeout=admission.validate_duration(
            asked.start_timeout_seconds, field_name="start_timeout_seconds", rules=rules
        ),
        idle_timeout=admission.validate_duration(
            asked.idle_timeout_seconds, field_name="idle_timeout_seconds", rules=rules
        ),
        step_timeout=admission.validate_duration(
            asked.step_timeout_seconds, field_name="step_timeout_seconds", rules=rules
        ),
        retry=asked.retry,
        recovery_strategy=asked.recovery_strategy,
        recovery_max_attempts=asked.recovery_max_attempts,
        metadata=_build_metadata(asked, rules),
        idempotency_key=key,
        request_hash=fingerprint(asked) if key else None,
        on_busy=asked.on_busy,
        by=by,
        parent=parent,
    )


def _build_metadata(asked: SubmitRequest, rules: admission.Rules) -> Mapping[str, Any]:
    """Validate metadata, rejecting the reserved key so that forwarded metadata cannot enable commands."""
    if not (asked.metadata or asked.command):
        return {}
    if COMMAND_METADATA_KEY in asked.metadata:
        raise InvalidRequest(f"metadata key {COMMAND_METADATA_KEY!r} is reserved", hint="set command: true instead")
    own = {COMMAND_METADATA_KEY: True} if asked.command else {}
    return admission.validate_document({**asked.metadata, **own}, field_name="metadata", rules=rules)


def _validate_on_busy(asked: SubmitRequest) -> None:
    if asked.command and asked.on_busy is OnBusy.STEER:
        raise InvalidRequest("on_busy=steer cannot be combined with command")
    immediate = asked.on_busy.stops_active_run or asked.on_busy is OnBusy.STEER
    if immediate and (asked.delay_seconds is not None or asked.run_at is not None):
        raise InvalidRequest(
            f"on_busy={asked.on_busy} takes effect immediately and cannot be combined with delay_seconds or run_at"
        )
    if asked.on_busy is OnBusy.STEER:
        admission.validate_typed_text(asked.input)


def fingerprint(asked: SubmitRequest) -> str:
    """Hash a request for idempotency checks. Equal requests give the same hash in any process."""
    body = {
        "session": asked.session_id,
        "input": asked.input,
        "class": asked.run_class,
        "delay": asked.delay_seconds,
        "run_at": asked.run_at and asked.run_at.isoformat(),
        "timeout": asked.timeout_seconds,
        "deadline": asked.deadline and asked.deadline.isoformat(),
        "start_timeout": asked.start_timeout_seconds,
        "idle_timeout": asked.idle_timeout_seconds,
        "step_timeout": asked.step_timeout_seconds,
        "max_retries": asked.max_retries,
        "retry": asked.retry,
        "recovery": [asked.recovery_strategy, asked.recovery_max_attempts],
        "order": asked.order,
        "on_busy": asked.on_busy,
        "parent": asked.parent_run_id,
        "metadata": asked.metadata,
        **({"command": True} if asked.command else {}),
        **({"priority": asked.priority} if asked.priority else {}),
    }
    return hashlib.sha256(_CANONICAL_JSON.encode(body).encode()).hexdigest()


def commit(store: SubmissionStore, runs: Sequence[NewRun], limits: SubmitLimits) -> list[AcceptedRun | RequestError]:
    """Commit runs in one transaction, and return a result or error for each, in order. Raises `Unavailable`."""
    order = sorted(range(len(runs)), key=lambda index: runs[index].session_id)
    results = store.submit([runs[index] for index in order], limits=limits)
    placed = dict(zip(order, results, strict=True))
    return [placed[index] for index in range(len(runs))]


def enqueue_accepted(
    broker: Broker,
    store: Store,
    epoch: EpochId | None,
    accepted: Sequence[AcceptedRun],
    *,
    publish: Callable[[Sequence[tuple[SessionId, int]]], None] | None = None,
) -> EpochId | None:
    """Enqueue committed runs and notify the owners of parked sessions.

    Returns the epoch used, or None if there is no epoch or nothing to enqueue. After `Unavailable`, `Backpressure` or
    `LeaseError`, the relay retries. `publish` receives the event hints instead of the broker.
    """
    fresh = [one for one in accepted if not one.replayed and one.steer is None]
    if epoch is None or not fresh:
        return None
    places, entries = SessionPlacement(store, broker), [build_enqueue_entry(one) for one in fresh]
    try:
        places.enqueue(epoch, entries)
    except EpochMismatch:
        current = store.recovery.current_epoch()
        if current is None or current == epoch:
            raise
        epoch = current
        places.enqueue(epoch, entries)
    newest: dict[SessionId, int] = {}
    for one in fresh:
        newest[one.run.session_id] = max(one.event_number, newest.get(one.run.session_id, 0))
    (publish or broker.publish_event_hints)(list(newest.items()))
    return epoch
