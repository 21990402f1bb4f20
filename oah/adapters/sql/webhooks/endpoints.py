"""Store webhook endpoints. Lock order: sessions, then the webhook, then its deliveries."""

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection, Select, case, delete, insert, select, text, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import MICROSECOND, now, now_plus_us
from oah.adapters.sql.db.decoding import row_decoder
from oah.adapters.sql.db.pagination import fetch_page
from oah.adapters.sql.db.rows import decode_json, duration_from_ms, to_datetime, to_optional_datetime
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.schema.maintenance import webhook_deliveries, webhooks
from oah.adapters.sql.schema.runs import workspaces
from oah.core.model.ids import WorkspaceId
from oah.errors import InvalidRequest, NotFound
from oah.ports.store.types import Page
from oah.ports.store.webhooks import NewWebhook, Webhook

COLUMNS = (
    "id", "workspace_id", "url", "events", "description", "active", "timeout_ms", "failures", "not_before",
    "off_reason", "created_by", "created_at", "secret_name", "include_reply",
)  # fmt: skip
UPDATABLE_FIELDS = frozenset(
    {"url", "events", "description", "active", "timeout", "secret", "secret_name", "secret_overlap", "include_reply"}
)
PENDING = webhook_deliveries.c.state == text("'pending'")
MILLISECOND = timedelta(milliseconds=1)


class WebhookRepository(Repository):
    """Repository for webhook endpoints. Implements `WebhookStore`, which documents the methods."""

    def create_webhook(self, webhook: NewWebhook) -> Webhook:
        """Create a webhook. Raises `NotFound` if the workspace does not exist."""
        require_storable(url=webhook.url, description=webhook.description, secret=webhook.secret, by=webhook.by)
        with self._database.write() as connection:
            known = select(workspaces.c.id).where(workspaces.c.id == webhook.workspace_id)
            if connection.execute(known).first() is None:
                raise NotFound(f"workspace '{webhook.workspace_id}' not found")
            connection.execute(
                insert(webhooks).values(
                    id=webhook.id,
                    workspace_id=webhook.workspace_id,
                    url=webhook.url,
                    secret=webhook.secret,
                    secret_name=webhook.secret_name,
                    include_reply=webhook.include_reply,
                    events=list(webhook.events),
                    description=webhook.description,
                    timeout_ms=webhook.timeout // MILLISECOND,
                    created_by=webhook.by,
                    created_at=now(),
                )
            )
            created = read_webhook(connection, webhook.id, None)
            audit_webhook(connection, created, webhook.by, "created", url=created.url)
            return created

    def list_webhooks(
        self, workspace_id: WorkspaceId | None, *, cursor: str | None = None, limit: int = 100
    ) -> Page[Webhook]:
        statement = select(*pick_columns(webhooks, COLUMNS))
        if workspace_id is not None:
            statement = statement.where(webhooks.c.workspace_id == workspace_id)
        with self._database.read() as connection:
            return fetch_page(
                connection,
                statement,
                webhooks,
                webhook_from_row,
                lambda item: (item.created_at, item.id),
                cursor=cursor,
                limit=limit,
            )

    def get_webhook(self, webhook_id: str, workspace_id: WorkspaceId | None) -> Webhook:
        with self._database.read() as connection:
            return read_webhook(connection, webhook_id, workspace_id)

    def update_webhook(
        self, webhook_id: str, workspace_id: WorkspaceId | None, changes: Mapping[str, Any], *, by: str
    ) -> Webhook:
        if unknown := set(changes) - UPDATABLE_FIELDS:
            raise InvalidRequest(f"cannot update webhook fields: {', '.join(sorted(unknown))}")
        values = dict(changes)
        require_storable(by=by, **{name: values.get(name) for name in ("url", "description", "secret")})
        if "timeout" in values:
            values["timeout_ms"] = values.pop("timeout") // MILLISECOND
        if "events" in values:
            values["events"] = list(values["events"])
        if "secret" in values:
            values |= _keep_previous_secret(values["secret"], values.pop("secret_overlap", None))
        if values.get("active"):
            values.update(failures=0, not_before=None, off_reason=None)
        with self._database.write() as connection:
            before = lock_webhook(connection, webhook_id, workspace_id)
            if values.get("active") and not before.active:
                conditions = (webhook_deliveries.c.webhook_id == webhook_id, PENDING)
                connection.execute(update(webhook_deliveries).where(*conditions).values(next_at=now()))
            if values:
                connection.execute(update(webhooks).where(webhooks.c.id == webhook_id).values(**values))
                shown = {name: value for name, value in changes.items() if name in ("url", "active", "include_reply")}
                changed = {"changed": sorted(changes), **shown}
                audit_webhook(connection, before, by, "changed", **changed)
            return read_webhook(connection, webhook_id, None)

    def delete_webhook(self, webhook_id: str, workspace_id: WorkspaceId | None, *, by: str) -> Webhook:
        with self._database.write() as connection:
            found = lock_webhook(connection, webhook_id, workspace_id)
            connection.execute(delete(webhooks).where(webhooks.c.id == webhook_id))
            connection.execute(delete(webhook_deliveries).where(webhook_deliveries.c.webhook_id == webhook_id))
            audit_webhook(connection, found, by, "deleted", url=found.url)
            return found


def _keep_previous_secret(secret: str, overlap: timedelta | None) -> dict[str, Any]:
    """Build the column values that keep a webhook's replaced secret valid for `overlap`.

    If `secret` is already the current one, as in a repeated request, the previous secret stays as it is.
    """
    if not overlap:
        return {"previous_secret": None, "previous_secret_until": None}
    return {
        "previous_secret": case((webhooks.c.secret == secret, webhooks.c.previous_secret), else_=webhooks.c.secret),
        "previous_secret_until": now_plus_us(overlap // MICROSECOND),
    }


@row_decoder
def webhook_from_row(row: Sequence[Any]) -> Webhook:
    """Build a webhook from a row in `COLUMNS` order."""
    (
        webhook_id, workspace_id, url, events, description, active, timeout_ms, failures, not_before, off_reason,
        created_by, created_at, secret_name, include_reply,
    ) = row  # fmt: skip
    return Webhook(
        id=webhook_id,
        workspace_id=WorkspaceId(workspace_id),
        url=url,
        events=tuple(map(str, decode_json(events))),
        timeout=duration_from_ms(timeout_ms) or timedelta(0),
        description=description,
        active=bool(active),
        created_by=created_by,
        created_at=to_datetime(created_at),
        failures=failures,
        off_reason=off_reason,
        secret_name=secret_name,
        include_reply=bool(include_reply),
        not_before=to_optional_datetime(not_before),
    )


def read_webhook(connection: Connection, webhook_id: str, workspace_id: WorkspaceId | None) -> Webhook:
    """Return a webhook, or raise `NotFound` if it is missing or in another workspace."""
    return _fetch_webhook(connection, select(*pick_columns(webhooks, COLUMNS)), webhook_id, workspace_id)


def lock_webhook(connection: Connection, webhook_id: str, workspace_id: WorkspaceId | None) -> Webhook:
    """Lock and return a webhook, or raise `NotFound` if it is missing or in another workspace."""
    return _fetch_webhook(
        connection, select(*pick_columns(webhooks, COLUMNS)).with_for_update(), webhook_id, workspace_id
    )


def _fetch_webhook(
    connection: Connection, statement: Select[Any], webhook_id: str, workspace_id: WorkspaceId | None
) -> Webhook:
    row = connection.execute(statement.where(webhooks.c.id == webhook_id)).first()
    if row is None or (workspace_id is not None and row.workspace_id != workspace_id):
        raise NotFound(f"webhook {webhook_id} not found")
    return webhook_from_row(row)


def audit_webhook(connection: Connection, webhook: Webhook, by: str, action: str, **data: Any) -> None:
    """Write an audit entry for a webhook."""
    write_audit_entries(
        connection,
        [build_audit_entry(by, f"webhook.{action}", webhook.id, {"workspace_id": webhook.workspace_id, **data})],
    )
