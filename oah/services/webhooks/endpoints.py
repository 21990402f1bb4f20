"""Create, update and test webhook endpoints. Signing secrets are returned only once."""

import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from oah.core.model.ids import WorkspaceId
from oah.core.policy.access import admission
from oah.core.policy.isolation import egress
from oah.core.policy.webhooks import delivery as webhooks
from oah.core.policy.webhooks import signatures
from oah.errors import InvalidRequest, Unavailable
from oah.ports.clock import Ids
from oah.ports.store.maintenance.jobs import JobQueue
from oah.ports.store.webhooks import DeliveryStore, NewWebhook, Webhook, WebhookDelivery, WebhookStore

log = logging.getLogger(__name__)

TASK = "webhook"
"""Task name for webhook delivery, handled by `DeliverWebhook`."""
NON_NULLABLE_FIELDS = ("url", "events", "timeout_seconds", "secret", "active")
MAX_SECRET_OVERLAP = timedelta(days=30)


@dataclass(frozen=True, slots=True)
class Limits:
    """Allowed webhook destinations and the default request timeout."""

    addresses: egress.EgressRules = field(default_factory=egress.EgressRules)
    timeout: timedelta = timedelta(seconds=10)


@dataclass(frozen=True, slots=True)
class CreatedWebhook:
    """A new webhook and its signing secret, which is not returned again."""

    webhook: Webhook
    secret: str


def create(
    store: WebhookStore,
    ids: Ids,
    limits: Limits,
    *,
    workspace_id: WorkspaceId,
    url: str,
    events: Iterable[str] | None,
    description: str | None,
    timeout_seconds: float | None,
    secret: str | None,
    secret_name: str | None = None,
    include_reply: bool = False,
    by: str,
) -> CreatedWebhook:
    """Create a webhook. `secret_name` names the stored secret from which `secret` comes, if any.

    Raises `NotFound`, or `InvalidRequest` with a code such as `invalid_url`, `address_refused` or `unknown_event`.
    """
    given = {"url": url, "description": description, "timeout_seconds": timeout_seconds, "secret": secret}
    options = _validate_fields({name: value for name, value in given.items() if value is not None}, limits)
    secret = secret or signatures.encode_secret(bytes.fromhex(ids.nonce() + ids.nonce()))
    webhook = store.create_webhook(
        NewWebhook(
            id=ids.new("wh"),
            workspace_id=workspace_id,
            url=url,
            secret=secret,
            events=webhooks.validate_subscription(events),
            timeout=options.get("timeout", limits.timeout),
            description=description,
            secret_name=secret_name,
            include_reply=include_reply,
            by=by,
        )
    )
    return CreatedWebhook(webhook, secret)


def update(
    store: WebhookStore,
    limits: Limits,
    webhook_id: str,
    workspace_id: WorkspaceId | None,
    changes: Mapping[str, Any],
    *,
    by: str,
) -> Webhook:
    """Update the given fields. Raises the same errors as `create`."""
    validated = _validate_fields(changes, limits)
    if "secret" in validated:
        validated.setdefault("secret_name", None)
    if (seconds := validated.pop("secret_overlap_seconds", None)) is not None:
        if "secret" not in validated:
            raise InvalidRequest("secret_overlap_seconds requires a new secret")
        if not 0 <= seconds <= MAX_SECRET_OVERLAP.total_seconds():
            raise InvalidRequest(f"secret_overlap_seconds must be 0 to {MAX_SECRET_OVERLAP.total_seconds():.0f}")
        validated["secret_overlap"] = timedelta(seconds=seconds)
    return store.update_webhook(webhook_id, workspace_id, validated, by=by)


def _validate_fields(changes: Mapping[str, Any], limits: Limits) -> dict[str, Any]:
    validated = dict(changes)
    for name in NON_NULLABLE_FIELDS:
        if name in validated and validated[name] is None:
            raise InvalidRequest(f"{name} cannot be null")
    if "url" in validated:
        egress.validate_target(egress.parse_target_url(validated["url"]), limits.addresses)
    if "events" in validated:
        validated["events"] = webhooks.validate_subscription(validated["events"])
    if validated.get("description") is not None:
        admission.validate_text(validated["description"], field_name="description", limit=2_000)
    if "secret" in validated:
        signatures.decode_secret(validated["secret"])
    if "timeout_seconds" in validated:
        validated["timeout"] = webhooks.validate_timeout(validated.pop("timeout_seconds"))
    return validated


def send_test(
    store: DeliveryStore, queue: JobQueue, webhook_id: str, workspace_id: WorkspaceId | None, *, by: str
) -> WebhookDelivery:
    """Queue a test delivery that is not retried. Raises `NotFound` or `Conflict` (`webhook_inactive`)."""
    delivery = store.add_test_delivery(webhook_id, workspace_id, by=by)
    _enqueue(queue, webhook_id)
    return delivery


def redeliver(
    store: DeliveryStore,
    queue: JobQueue,
    webhook_id: str,
    delivery_id: str,
    workspace_id: WorkspaceId | None,
    *,
    by: str,
) -> WebhookDelivery:
    """Queue a delivery again, whatever its state. Raises `NotFound` or `Conflict` (`webhook_inactive`)."""
    delivery = store.redeliver(webhook_id, delivery_id, workspace_id, by=by)
    _enqueue(queue, webhook_id)
    return delivery


def _enqueue(queue: JobQueue, webhook_id: str) -> None:
    try:
        queue.enqueue(TASK, webhook_id)
    except Unavailable as error:
        log.warning("cannot enqueue deliveries of webhook %s; the leader will retry: %s", webhook_id, error)
