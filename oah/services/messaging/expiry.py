"""Expire mailboxes, messages and leases, release delayed messages, and notify readers."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.ports.broker.protocol import BrokerNotifications
from oah.ports.store.messaging.mailboxes import (
    HINT_GONE,
    HINT_REDELIVERABLE,
    MailboxStore,
    MailboxSweepResult,
    MessageExpiryStore,
    SendReceipt,
)
from oah.ports.telemetry import Telemetry


@dataclass(frozen=True, slots=True)
class MailboxExpiry:
    """Leader task that is safe to run concurrently. `for_agents` receives agent messages that became due."""

    mailbox_store: MailboxStore
    message_expiry_store: MessageExpiryStore
    signals: BrokerNotifications
    telemetry: Telemetry
    for_agents: Callable[[Sequence[SendReceipt]], None] = lambda sent: None
    limit: int = 500

    def __call__(self) -> timedelta | None:
        """Sweep one batch. Return a zero delay if more work may remain. Raises `Unavailable`."""
        swept = self.message_expiry_store.sweep_mailboxes(limit=self.limit)
        self._record_metrics(swept)
        hints = [(mailbox_id, number or HINT_REDELIVERABLE) for mailbox_id, number in swept.changed]
        self.signals.publish_mailbox_hints([*hints, *((mailbox_id, HINT_GONE) for mailbox_id in swept.gone)])
        if swept.sent:
            self.for_agents(swept.sent)
        full = max(swept.mailboxes, swept.messages, swept.due, swept.freed) >= self.limit
        return timedelta(0) if full else None

    def measure(self) -> None:
        """Update the mailbox and message gauges."""
        stats = self.mailbox_store.mailbox_stats()
        self.telemetry.gauge("oah_mailboxes", stats.mailboxes)
        self.telemetry.gauge("oah_mailbox_messages", stats.messages)

    def clear(self) -> None:
        """Remove the gauges after losing leadership."""
        self.telemetry.remove_gauge("oah_mailboxes")
        self.telemetry.remove_gauge("oah_mailbox_messages")

    def _record_metrics(self, swept: MailboxSweepResult) -> None:
        self.telemetry.count("oah_messages_expired_total", swept.messages)
        self.telemetry.count("oah_messages_due_total", swept.due)
        self.telemetry.count("oah_message_leases_ended_total", swept.freed)
        self.telemetry.count("oah_mailboxes_expired_total", swept.mailboxes)
