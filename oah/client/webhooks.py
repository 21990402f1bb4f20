"""Manage webhooks and verify incoming deliveries.

`verify_webhook` works offline and needs only the secret returned by `create_webhook`.
"""

import json
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any

from oah.client.base import ClientBase, omit_none, quote_id, to_seconds
from oah.client.encoding import Ref
from oah.core import documents
from oah.core.policy.webhooks import signatures
from oah.errors import Unauthorized

TOLERANCE = timedelta(minutes=5)


def verify_webhook(
    body: bytes | str,
    headers: Mapping[str, str],
    secret: str | Sequence[str],
    *,
    tolerance: timedelta = TOLERANCE,
    now: float | None = None,
) -> dict[str, Any]:
    """Verify a webhook request's signature and parse its body.

    A delivery may arrive more than once, always with the same `id`.

    Args:
        body: The raw, unparsed request body.
        headers: The request headers. Names are case-insensitive.
        secret: The signing secret, or several during rotation.
        tolerance: Maximum difference between the request's timestamp and the current time.
        now: Current Unix time. Defaults to the system clock.

    Returns:
        The parsed JSON body.

    Raises:
        Unauthorized: `invalid_signature` if verification fails. Respond with 401.
    """
    raw = body.encode() if isinstance(body, str) else body
    found = {name.lower(): value for name, value in headers.items()}
    message_id, timestamp, signature = (found.get(f"webhook-{name}", "") for name in ("id", "timestamp", "signature"))
    if not (message_id and signature and timestamp.isascii() and timestamp.isdigit() and len(timestamp) < 16):
        raise Unauthorized("missing or malformed webhook-id, -timestamp or -signature header", code="invalid_signature")
    if abs((time.time() if now is None else now) - int(timestamp)) > tolerance.total_seconds():
        raise Unauthorized("the webhook is too old, or a clock is wrong", code="invalid_signature")
    secrets = [secret] if isinstance(secret, str) else secret
    if not signatures.verify_signature(signature, secrets, message_id=message_id, timestamp=int(timestamp), body=raw):
        raise Unauthorized("the webhook's signature does not match", code="invalid_signature")
    document: dict[str, Any] = json.loads(raw)
    return document


class WebhookCalls(ClientBase):
    """Client methods for webhooks."""

    def create_webhook(
        self,
        url: str,
        *,
        events: Iterable[str] | None = None,
        workspace: Ref | None = None,
        description: str | None = None,
        timeout: timedelta | float | None = None,
        secret: str | None = None,
        secret_name: str | None = None,
        include_reply: bool | None = None,
    ) -> documents.NewWebhook:
        """Create a webhook.

        Args:
            url: URL that receives the deliveries.
            events: Event types or patterns such as `run.*`. Defaults to the events that end a run.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            description: Purpose of the webhook.
            timeout: Time allowed for the receiver to respond. Defaults to 10 seconds.
            secret: Signing secret. Generated if omitted.
            secret_name: Name of a stored secret to sign with instead. The response's `secret` is then empty.
            include_reply: Add the run's reply to the events that end a run.

        Returns:
            The webhook with its `secret`, which cannot be retrieved later.

        Raises:
            InvalidRequest: `invalid_url`, `address_refused` or `unknown_event`.
        """
        body = omit_none(
            url=url,
            events=None if events is None else list(events),
            workspace=workspace,
            description=description,
            timeout_seconds=to_seconds(timeout),
            secret=secret,
            secret_name=secret_name,
            include_reply=include_reply,
        )
        return self._fetch(documents.NewWebhook, "POST", "/v1/webhooks", body=body, once=True)

    def webhooks(self, *, workspace: Ref | None = None, limit: int | None = None) -> list[documents.Webhook]:
        """List webhooks.

        Args:
            workspace: Only include this workspace, by name or ID.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The webhooks without their secrets, newest first.
        """
        return self._list("/v1/webhooks", {"workspace": workspace}, limit=limit)

    def webhook(self, webhook_id: Ref) -> documents.Webhook:
        """Get a webhook.

        Args:
            webhook_id: ID of the webhook.

        Returns:
            The webhook without its secret.

        Raises:
            NotFound: If the webhook does not exist.
        """
        return self._fetch(documents.Webhook, "GET", _webhook_path(webhook_id))

    def update_webhook(self, /, webhook_id: Ref, **changes: Any) -> documents.Webhook:
        """Update a webhook.

        Args:
            webhook_id: ID of the webhook.
            **changes: Any of `url`, `events`, `description`, `timeout_seconds`, `secret`, `secret_name`,
                `include_reply` and `active`. With `secret_overlap_seconds`, deliveries are also signed with the
                replaced secret for that long.

        Returns:
            The updated webhook.
        """
        return self._fetch(documents.Webhook, "PATCH", _webhook_path(webhook_id), body=changes)

    def delete_webhook(self, webhook_id: Ref) -> documents.Webhook:
        """Delete a webhook and all its deliveries.

        Args:
            webhook_id: ID of the webhook.

        Returns:
            The deleted webhook.
        """
        return self._fetch(documents.Webhook, "DELETE", _webhook_path(webhook_id), once=True)

    def test_webhook(self, webhook_id: Ref) -> documents.WebhookDelivery:
        """Send a test event without retries.

        Args:
            webhook_id: ID of the webhook.

        Returns:
            The delivery. Poll `webhook_delivery` for its result.
        """
        return self._fetch(documents.WebhookDelivery, "POST", f"{_webhook_path(webhook_id)}/test", once=True)

    def webhook_deliveries(
        self, webhook_id: Ref, *, state: str | None = None, limit: int | None = None
    ) -> list[documents.WebhookDelivery]:
        """List a webhook's deliveries.

        Args:
            webhook_id: ID of the webhook.
            state: `pending`, `delivered` or `failed`. Defaults to all.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The deliveries with their attempt logs, newest first.
        """
        return self._list(f"{_webhook_path(webhook_id)}/deliveries", {"state": state}, limit=limit)

    def webhook_delivery(self, webhook_id: Ref, delivery_id: Ref) -> documents.WebhookDelivery:
        """Get a webhook delivery.

        Args:
            webhook_id: ID of the webhook.
            delivery_id: ID of the delivery.

        Returns:
            The delivery with its attempt log.

        Raises:
            NotFound: If the webhook or delivery does not exist.
        """
        return self._fetch(
            documents.WebhookDelivery, "GET", f"{_webhook_path(webhook_id)}/deliveries/{quote_id(delivery_id)}"
        )

    def redeliver(self, webhook_id: Ref, delivery_id: Ref) -> documents.WebhookDelivery:
        """Send a delivery again under the same ID.

        Args:
            webhook_id: ID of the webhook.
            delivery_id: ID of the delivery.

        Returns:
            The updated delivery.

        Raises:
            Conflict: `webhook_inactive` if the webhook is disabled.
        """
        return self._fetch(
            documents.WebhookDelivery,
            "POST",
            f"{_webhook_path(webhook_id)}/deliveries/{quote_id(delivery_id)}/redeliver",
            once=True,
        )


def _webhook_path(webhook_id: Ref) -> str:
    return f"/v1/webhooks/{quote_id(webhook_id)}"
