"""Claim webhook deliveries from the outbox, record their results and list them.

Each attempt is counted and logged before the request is sent, so an attempt cut short by a crash still appears in the
log.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

from sqlalchemy import Connection, case, exists, func, insert, or_, select, text, update

from oah.adapters.sql.columns import MICROSECOND, age_us, now, now_plus_us, to_us
from oah.adapters.sql.db.decoding import row_decoder
from oah.adapters.sql.db.pagination import fetch_page
from oah.adapters.sql.db.rows import decode_objects, to_datetime, to_optional_datetime
from oah.adapters.sql.db.transaction import Repository, Transaction, pick_columns
from oah.adapters.sql.dead_letter_writer import upsert_dead_letter
from oah.adapters.sql.schema.maintenance import DEAD, dead_letters, webhook_deliveries, webhooks
from oah.adapters.sql.webhooks.endpoints import PENDING, audit_webhook, lock_webhook, read_webhook
from oah.adapters.sql.webhooks.payloads import build_webhook_payload
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.event import EventType
from oah.core.parsing.timestamps import format_utc
from oah.core.policy.webhooks.delivery import TEST_EVENT, AbandonDelivery, Delivered, RetryDelivery
from oah.errors import Conflict, NotFound
from oah.ports.store.maintenance.dead_letters import DeadLetterKind, DeadLetterState
from oah.ports.store.types import Page
from oah.ports.store.webhooks import (
    MAX_LOGGED_ATTEMPTS,
    ClaimedDelivery,
    DeliveryAttemptResult,
    DeliveryBatch,
    DeliveryState,
    Webhook,
    WebhookBacklog,
    WebhookDelivery,
)

COLUMNS = (
    "id", "webhook_id", "workspace_id", "session_id", "number", "type", "run_id", "state", "attempts", "log", "next_at",
    "created_at", "ended_at",
)  # fmt: skip
SENDING = "sending"
INTERRUPTED = "interrupted"
"""Outcome of an attempt whose process exited before recording a result."""
SYSTEM_ACTOR = "webhooks"
"""Audit actor for automatic deactivations."""


class DeliveryRepository(Repository):
    """Repository for webhook deliveries. Implements `DeliveryStore`, which documents the methods."""

    def list_deliveries(
        self,
        webhook_id: str,
        workspace_id: WorkspaceId | None,
        *,
        state: DeliveryState | None = None,
        cursor: str | None = None,
        limit: int = 100,
    ) -> Page[WebhookDelivery]:
        statement = select(*pick_columns(webhook_deliveries, COLUMNS)).where(
            webhook_deliveries.c.webhook_id == webhook_id
        )
        if state is not None:
            statement = statement.where(webhook_deliveries.c.state == state.value)
        with self._database.read() as connection:
            read_webhook(connection, webhook_id, workspace_id)
            return fetch_page(
                connection,
                statement,
                webhook_deliveries,
                delivery_from_row,
                lambda item: (item.created_at, item.id),
                cursor=cursor,
                limit=limit,
            )

    def get_delivery(self, webhook_id: str, delivery_id: str, workspace_id: WorkspaceId | None) -> WebhookDelivery:
        """Return a delivery, or raise `NotFound`."""
        with self._database.read() as connection:
            read_webhook(connection, webhook_id, workspace_id)
            return _get_delivery(connection, webhook_id, delivery_id)

    def add_test_delivery(self, webhook_id: str, workspace_id: WorkspaceId | None, *, by: str) -> WebhookDelivery:
        # Test deliveries have no session, and are numbered for each webhook.
        with self._database.write() as connection:
            webhook = _require_active(lock_webhook(connection, webhook_id, workspace_id))
            last = select(func.coalesce(func.max(webhook_deliveries.c.number), 0)).where(
                webhook_deliveries.c.webhook_id == webhook_id, webhook_deliveries.c.session_id == ""
            )
            number = connection.execute(last).scalar_one() + 1
            delivery_id = f"{webhook_id.replace('wh_', 'whd_', 1)}-{number}"
            connection.execute(
                insert(webhook_deliveries).values(
                    id=delivery_id,
                    webhook_id=webhook_id,
                    workspace_id=webhook.workspace_id,
                    session_id="",
                    number=number,
                    type=TEST_EVENT,
                    next_at=now(),
                    created_at=now(),
                )
            )
            _clear_backoff(connection, webhook_id)
            return _get_delivery(connection, webhook_id, delivery_id)

    def redeliver(
        self, webhook_id: str, delivery_id: str, workspace_id: WorkspaceId | None, *, by: str
    ) -> WebhookDelivery:
        # The delivery's dead letter, if any, is marked as redriven.
        with self._database.read() as connection:
            read_webhook(connection, webhook_id, workspace_id)
            session_id = _get_delivery(connection, webhook_id, delivery_id).session_id
        with self._transaction([session_id] if session_id else []) as transaction:
            requeue_delivery(transaction, delivery_id, by=by)
            _mark_dead_letter_redriven(transaction, delivery_id, session_id, by=by)
            return _get_delivery(transaction.connection, webhook_id, delivery_id)

    def list_due_webhooks(self, *, limit: int) -> Sequence[str]:
        # Each webhook costs one index probe.
        statement = (
            select(webhooks.c.id)
            .where(
                webhooks.c.active,
                or_(webhooks.c.not_before.is_(None), webhooks.c.not_before <= now()),
                exists().where(
                    webhook_deliveries.c.webhook_id == webhooks.c.id, PENDING, webhook_deliveries.c.next_at <= now()
                ),
            )
            .order_by(webhooks.c.id)
            .limit(limit)
        )
        with self._database.read() as connection:
            return list(connection.execute(statement).scalars())

    def webhook_backlog(self) -> WebhookBacklog:
        oldest = func.min(webhook_deliveries.c.created_at)
        off = select(func.count()).select_from(webhooks).where(webhooks.c.off_reason.is_not(None)).scalar_subquery()
        with self._database.read() as connection:
            row = connection.execute(select(func.count(), age_us(oldest), off).where(PENDING)).one()
        return WebhookBacklog(int(row[0]), timedelta(microseconds=max(0, row[1] or 0)), int(row[2]))

    def claim_deliveries(self, webhook_id: str, *, limit: int, hold: timedelta, console_url: str = "") -> DeliveryBatch:
        # Usually nothing is due, so a read precedes the write transaction. The claim locks the webhook, and skips
        # locked deliveries.
        try:
            with self._database.read() as connection:
                wait = _time_until_due(connection, read_webhook(connection, webhook_id, None))
            if wait is None or wait > timedelta(0):
                return DeliveryBatch(webhook_id=webhook_id, wait=wait)
            return self._claim_due_deliveries(webhook_id, limit, hold, console_url)
        except NotFound:
            return DeliveryBatch(webhook_id=webhook_id)

    def _claim_due_deliveries(self, webhook_id: str, limit: int, hold: timedelta, console_url: str) -> DeliveryBatch:
        with self._database.write() as connection:
            webhook = lock_webhook(connection, webhook_id, None)
            wait = _time_until_due(connection, webhook)
            if wait is None or wait > timedelta(0):
                return DeliveryBatch(webhook_id=webhook_id, wait=wait)
            timestamp: datetime = connection.execute(select(now())).scalar_one()
            rows = connection.execute(
                select(*pick_columns(webhook_deliveries, (*COLUMNS, "body")))
                .where(webhook_deliveries.c.webhook_id == webhook_id, PENDING, webhook_deliveries.c.next_at <= now())
                .order_by(case((webhook_deliveries.c.type == TEST_EVENT, 0), else_=1), webhook_deliveries.c.next_at)
                .limit(1 if webhook.failures else limit)
                .with_for_update(skip_locked=True)
            ).all()
            until = now_plus_us((webhook.timeout + hold) // MICROSECOND)
            claimed = tuple(_begin_attempt(connection, webhook, row, timestamp, until, console_url) for row in rows)
            unexpired = case((webhooks.c.previous_secret_until > now(), webhooks.c.previous_secret))
            secret, previous = connection.execute(
                select(webhooks.c.secret, unexpired).where(webhooks.c.id == webhook_id)
            ).one()
        return DeliveryBatch(
            webhook_id=webhook_id,
            url=webhook.url,
            secret=secret,
            previous_secret=previous,
            timeout=webhook.timeout,
            failures=webhook.failures,
            claimed=claimed,
            wait=None if claimed else timedelta(seconds=1),
        )

    def record_results(
        self, webhook_id: str, tried: Sequence[DeliveryAttemptResult], *, pause: timedelta, off_after: int
    ) -> bool:
        # A result is ignored if the delivery's attempt count has changed since it was claimed.
        dead = [
            each.claimed.id
            for each in tried
            if isinstance(each.verdict, AbandonDelivery) and each.claimed.type != TEST_EVENT
        ]
        with self._transaction(self._find_delivery_sessions(dead)) as transaction:
            connection = transaction.connection
            try:
                webhook = lock_webhook(connection, webhook_id, None)
            except NotFound:
                return False
            for each in tried:
                _record_result(transaction, webhook, each)
            return _update_health(connection, webhook, tried, pause, off_after)

    def _find_delivery_sessions(self, deliveries: Sequence[str]) -> list[SessionId]:
        if not deliveries:
            return []
        statement = select(webhook_deliveries.c.session_id).where(webhook_deliveries.c.id.in_(deliveries)).distinct()
        with self._database.read() as connection:
            return [SessionId(found) for found in connection.execute(statement).scalars() if found]


def requeue_delivery(transaction: Transaction, delivery_id: str, *, by: str) -> None:
    """Make a delivery due now, keeping its ID and resetting its attempt count.

    Its session, if any, must be locked.

    Raises:
        NotFound: If the delivery does not exist.
        Conflict: With code `webhook_inactive`, if the webhook is disabled.
    """
    connection = transaction.connection
    statement = select(webhook_deliveries.c.webhook_id).where(webhook_deliveries.c.id == delivery_id)
    webhook_id = connection.execute(statement).scalar()
    if webhook_id is None:
        raise NotFound(f"delivery {delivery_id} not found")
    webhook = _require_active(lock_webhook(connection, webhook_id, None))
    connection.execute(
        update(webhook_deliveries)
        .where(webhook_deliveries.c.id == delivery_id)
        .values(state=DeliveryState.PENDING.value, attempts=0, next_at=now(), ended_at=None)
    )
    _clear_backoff(connection, webhook_id)
    audit_webhook(connection, webhook, by, "redelivered", delivery_id=delivery_id)


def _clear_backoff(connection: Connection, webhook_id: str) -> None:
    """Clear the webhook's backoff so that a manually requested delivery is sent immediately."""
    connection.execute(update(webhooks).where(webhooks.c.id == webhook_id).values(not_before=None))


def _require_active(webhook: Webhook) -> Webhook:
    if not webhook.active:
        raise Conflict(f"webhook {webhook.id} is disabled", code="webhook_inactive", hint="enable it first")
    return webhook


def _time_until_due(connection: Connection, webhook: Webhook) -> timedelta | None:
    """Return the time until a delivery is due, or None if none is pending or the webhook is inactive."""
    if not webhook.active:
        return None
    conditions = (webhook_deliveries.c.webhook_id == webhook.id, PENDING)
    earliest = select(func.min(webhook_deliveries.c.next_at)).where(*conditions).scalar_subquery()
    row = connection.execute(
        select(age_us(earliest), age_us(webhooks.c.not_before)).where(webhooks.c.id == webhook.id)
    ).first()
    if row is None:  # deleted meanwhile
        return None
    due_us, backoff_age_us = row
    ages: list[int | None] = [due_us, backoff_age_us]
    if ages[0] is None:
        return None
    return timedelta(microseconds=max(0, *(-age for age in ages if age is not None)))


def _begin_attempt(
    connection: Connection, webhook: Webhook, row: Any, timestamp: datetime, until: Any, console_url: str
) -> ClaimedDelivery:
    tries = row.attempts + 1
    log = [_mark_if_interrupted(entry) for entry in decode_objects(row.log)]
    log.append({"try": tries, "at": _format_timestamp(timestamp), "outcome": SENDING})
    body = row.body or build_webhook_payload(connection, row.id, console_url, include_reply=webhook.include_reply)
    connection.execute(
        update(webhook_deliveries)
        .where(webhook_deliveries.c.id == row.id)
        .values(attempts=tries, log=log[-MAX_LOGGED_ATTEMPTS:], body=body, next_at=until)
    )
    return ClaimedDelivery(id=row.id, type=row.type, tries=tries, body=body, at=to_datetime(timestamp))


def _mark_if_interrupted(entry: Mapping[str, Any]) -> dict[str, Any]:
    return {**entry, "outcome": INTERRUPTED} if entry.get("outcome") == SENDING else dict(entry)


def _record_result(transaction: Transaction, webhook: Webhook, tried: DeliveryAttemptResult) -> None:
    connection, claimed = transaction.connection, tried.claimed
    row = connection.execute(
        select(*pick_columns(webhook_deliveries, (*COLUMNS, "body")))
        .where(
            webhook_deliveries.c.id == claimed.id,
            PENDING,
            webhook_deliveries.c.attempts == claimed.tries,
        )
        .with_for_update()
    ).first()
    if row is None:
        return
    log = [dict(entry) for entry in decode_objects(row.log)]
    if not log or log[-1].get("outcome") != SENDING:
        return  # a redelivery reused this attempt number and has already recorded its result
    values: dict[str, Any] = {}
    match tried.verdict:
        case Delivered():
            log[-1]["outcome"] = "delivered"
            values.update(state=DeliveryState.DELIVERED.value, ended_at=now())
        case RetryDelivery(after):
            log[-1]["outcome"] = "failed"
            values.update(next_at=now_plus_us(after // MICROSECOND))
        case AbandonDelivery():
            log[-1]["outcome"] = "failed"
            values.update(state=DeliveryState.FAILED.value, ended_at=now())
    log[-1].update(tried.entry)
    connection.execute(
        update(webhook_deliveries).where(webhook_deliveries.c.id == claimed.id).values(log=log, **values)
    )
    if isinstance(tried.verdict, AbandonDelivery) and claimed.type != TEST_EVENT:
        _dead_letter_delivery(transaction, webhook, row, tried.verdict, log[-1])


def _dead_letter_delivery(
    transaction: Transaction, webhook: Webhook, row: Any, given_up: AbandonDelivery, entry: Mapping[str, Any]
) -> None:
    timestamp = transaction.connection.execute(select(now())).scalar_one()
    session_id = SessionId(row.session_id) if row.session_id in transaction.sessions else None
    letter = {
        "id": f"dl_{row.id}.{to_us(to_datetime(timestamp))}",
        "workspace_id": row.workspace_id,
        "kind": DeadLetterKind.OUTBOX.value,
        "subject": row.id,
        "session_id": session_id,
        "code": f"webhook_{given_up.code}",
        # Include only the host: webhook URLs often contain secrets that dead letter readers may not see.
        "reason": f"delivery to {urlsplit(webhook.url).hostname} failed: {entry.get('error') or entry.get('status')}",
        "payload": {"webhook_id": webhook.id, "type": row.type, "body": row.body},
        "attempts": row.attempts,
    }
    if (
        upsert_dead_letter(transaction, letter, first_at=to_optional_datetime(row.created_at))
        and session_id is not None
    ):
        data = {"dead_letter_id": letter["id"], "kind": letter["kind"], "code": letter["code"]}
        transaction.append_event(
            session_id,
            EventType.DEAD_LETTER_ADDED,
            run_id=None if row.run_id is None else RunId(row.run_id),
            data={**data, "attempts": row.attempts},
        )


def _mark_dead_letter_redriven(
    transaction: Transaction, delivery_id: str, session_id: SessionId | None, *, by: str
) -> None:
    letter = transaction.connection.execute(
        update(dead_letters)
        .where(dead_letters.c.kind == DeadLetterKind.OUTBOX.value, dead_letters.c.subject == delivery_id, text(DEAD))
        .values(state=DeadLetterState.REDRIVEN.value, redriven_at=now(), redriven_by=by)
        .returning(dead_letters.c.id)
    ).scalar()
    transaction.dead_letter_counts[DeadLetterKind.OUTBOX.value, "redriven"] += letter is not None
    if letter is not None and session_id in transaction.sessions:
        assert session_id is not None  # implied by membership in the locked sessions
        data = {"dead_letter_id": letter, "kind": DeadLetterKind.OUTBOX.value, "by": by}
        transaction.append_event(session_id, EventType.DEAD_LETTER_REDRIVEN, data=data)


def _update_health(
    connection: Connection, webhook: Webhook, tried: Sequence[DeliveryAttemptResult], pause: timedelta, off_after: int
) -> bool:
    """Update the webhook's consecutive failure count and return whether it was deactivated."""
    if any(isinstance(each.verdict, Delivered) for each in tried):
        if webhook.failures:
            values = {"failures": 0, "not_before": None}
            connection.execute(update(webhooks).where(webhooks.c.id == webhook.id).values(**values))
        return False
    gone = any(isinstance(each.verdict, AbandonDelivery) and each.verdict.gone for each in tried)
    if all(each.claimed.type == TEST_EVENT for each in tried) and not gone:
        return False
    failures = webhook.failures + 1
    off = webhook.active and (gone or failures >= off_after)
    change: dict[str, Any] = {"failures": failures, "not_before": now_plus_us(pause // MICROSECOND)}
    if off:
        reason = "gone" if gone else "failing"
        change.update(active=False, off_reason=reason)
        audit_webhook(
            connection, webhook, SYSTEM_ACTOR, "deactivated", url=webhook.url, reason=reason, failures=failures
        )
    connection.execute(update(webhooks).where(webhooks.c.id == webhook.id).values(**change))
    return off


def _get_delivery(connection: Connection, webhook_id: str, delivery_id: str) -> WebhookDelivery:
    row = connection.execute(
        select(*pick_columns(webhook_deliveries, COLUMNS)).where(
            webhook_deliveries.c.id == delivery_id, webhook_deliveries.c.webhook_id == webhook_id
        )
    ).first()
    if row is None:
        raise NotFound(f"delivery {delivery_id} not found")
    return delivery_from_row(row)


@row_decoder
def delivery_from_row(row: Sequence[Any]) -> WebhookDelivery:
    """Build a delivery from a row in `COLUMNS` order."""
    (
        delivery_id, webhook_id, workspace_id, session_id, number, kind, run_id, state, tries, log, next_at,
        created_at, ended_at,
    ) = row  # fmt: skip
    return WebhookDelivery(
        id=delivery_id,
        webhook_id=webhook_id,
        workspace_id=WorkspaceId(workspace_id),
        session_id=SessionId(session_id) if session_id else None,
        number=number,
        type=kind,
        run_id=None if run_id is None else RunId(run_id),
        state=DeliveryState(state),
        tries=tries,
        log=tuple(decode_objects(log)),
        next_at=to_datetime(next_at),
        created_at=to_datetime(created_at),
        ended_at=to_optional_datetime(ended_at),
    )


def _format_timestamp(timestamp: Any) -> str:
    return format_utc(to_datetime(timestamp), "microseconds")
