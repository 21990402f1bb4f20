"""Store interface for webhooks and their deliveries.

Deliveries form a transactional outbox: the transaction that writes an event also writes one delivery per webhook. That
row is the source of truth for past and pending attempts. Job queues carry only the webhook ID.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Protocol

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.policy.webhooks.delivery import DeliveryDecision
from oah.ports.store.types import Page

MAX_LOGGED_ATTEMPTS = 32
"""Number of most recent attempts kept in a delivery's log."""


class DeliveryState(StrEnum):
    """Lifecycle state of a webhook delivery."""

    PENDING = "pending"
    DELIVERED = "delivered"
    FAILED = "failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class NewWebhook:
    """A validated webhook to create."""

    id: str
    workspace_id: WorkspaceId
    url: str
    secret: str
    events: tuple[str, ...]
    timeout: timedelta
    description: str | None = None
    secret_name: str | None = None
    include_reply: bool = False
    by: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Webhook:
    """A row of `webhooks`, without its secret.

    `failures` counts consecutive batches in which every delivery failed. `off_reason` is set if the webhook was
    disabled automatically. `secret_name` names the stored secret with which it signs, if any.
    """

    id: str
    workspace_id: WorkspaceId
    url: str
    events: tuple[str, ...]
    timeout: timedelta
    description: str | None
    active: bool
    created_by: str
    created_at: datetime
    failures: int = 0
    off_reason: str | None = None
    not_before: datetime | None = None
    secret_name: str | None = None
    include_reply: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class WebhookDelivery:
    """A row of `webhook_deliveries`.

    `tries` counts attempts since creation or the last redelivery. `log` has one entry per attempt, oldest first: `{try,
    at, outcome, status, duration_ms, error, excerpt}`.
    """

    id: str
    webhook_id: str
    workspace_id: WorkspaceId
    session_id: SessionId | None
    number: int
    type: str
    run_id: RunId | None
    state: DeliveryState
    tries: int
    log: tuple[Mapping[str, Any], ...]
    next_at: datetime
    created_at: datetime
    ended_at: datetime | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimedDelivery:
    """A delivery claimed for one attempt. `body` is stored so that every attempt sends the same payload."""

    id: str
    type: str
    tries: int
    body: str
    at: datetime
    """Time of the attempt, by the database clock."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryBatch:
    """Deliveries claimed together for one webhook.

    If the batch is empty, `wait` is the time until a delivery may be due. It is None if nothing is pending or the
    webhook is disabled.
    """

    webhook_id: str
    url: str = ""
    secret: str = ""
    previous_secret: str | None = None
    timeout: timedelta = timedelta(0)
    failures: int = 0
    claimed: tuple[ClaimedDelivery, ...] = ()
    wait: timedelta | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryAttemptResult:
    """Result of a delivery attempt. `entry` holds fields to add to the attempt's log entry."""

    claimed: ClaimedDelivery
    verdict: DeliveryDecision
    entry: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class WebhookBacklog:
    """The pending delivery count, the oldest one's age, and the number of webhooks disabled after failures."""

    pending: int
    oldest: timedelta
    off: int


class WebhookStore(Protocol):
    """Access to the `webhooks` and `webhook_deliveries` tables."""

    def create_webhook(self, webhook: NewWebhook) -> Webhook: ...
    def list_webhooks(
        self, workspace_id: WorkspaceId | None, *, cursor: str | None = None, limit: int = 100
    ) -> Page[Webhook]:
        """List webhooks, newest first."""
        ...

    def get_webhook(self, webhook_id: str, workspace_id: WorkspaceId | None) -> Webhook:
        """Return a webhook. Raises NotFound if it is missing or in another workspace."""
        ...

    def update_webhook(
        self, webhook_id: str, workspace_id: WorkspaceId | None, changes: Mapping[str, Any], *, by: str
    ) -> Webhook:
        """Update `url`, `events`, `description`, `active`, `timeout`, or `secret` with its `secret_overlap`.

        Enabling a webhook resets its failures and makes its pending deliveries due.
        """
        ...

    def delete_webhook(self, webhook_id: str, workspace_id: WorkspaceId | None, *, by: str) -> Webhook:
        """Delete a webhook and all its deliveries, including pending ones."""
        ...


class DeliveryStore(Protocol):
    """Queue, claim and complete webhook deliveries."""

    def list_deliveries(
        self,
        webhook_id: str,
        workspace_id: WorkspaceId | None,
        *,
        state: DeliveryState | None = None,
        cursor: str | None = None,
        limit: int = 100,
    ) -> Page[WebhookDelivery]:
        """List a webhook's deliveries, newest first. Raises NotFound if the webhook does not exist."""
        ...

    def get_delivery(self, webhook_id: str, delivery_id: str, workspace_id: WorkspaceId | None) -> WebhookDelivery: ...
    def add_test_delivery(self, webhook_id: str, workspace_id: WorkspaceId | None, *, by: str) -> WebhookDelivery:
        """Queue a test delivery. Raises Conflict `webhook_inactive`."""
        ...

    def redeliver(
        self, webhook_id: str, delivery_id: str, workspace_id: WorkspaceId | None, *, by: str
    ) -> WebhookDelivery:
        """Make a delivery due now, keeping its ID and resetting its attempts. Raises Conflict `webhook_inactive`."""
        ...

    def list_due_webhooks(self, *, limit: int) -> Sequence[str]:
        """List the IDs of webhooks with a due delivery or an interrupted attempt."""
        ...

    def webhook_backlog(self) -> WebhookBacklog:
        """Return backlog statistics across all workspaces."""
        ...

    def claim_deliveries(self, webhook_id: str, *, limit: int, hold: timedelta, console_url: str = "") -> DeliveryBatch:
        """Claim due deliveries, oldest first, counting and logging each attempt before it is sent.

        The claim lasts for the webhook's timeout plus `hold`. While batches are failing, only one delivery is claimed
        at a time. A payload's link to a session starts with `console_url`.
        """
        ...

    def record_results(
        self, webhook_id: str, tried: Sequence[DeliveryAttemptResult], *, pause: timedelta, off_after: int
    ) -> bool:
        """Record a batch's results, and return whether the webhook was disabled.

        Deliveries since claimed by another process are skipped, and permanent failures become dead letters. If all
        attempts failed, the webhook backs off for `pause`. It is disabled, with an audit entry, after `off_after`
        consecutive failed batches or if the receiver is gone.
        """
        ...
