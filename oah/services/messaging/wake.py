"""Enqueue wake runs, and repair message delivery after timeouts and crashes.

A wake is committed together with its message, so the notifications sent here can safely be lost or repeated.
"""

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId, SessionId, WorkspaceId
from oah.core.policy.messaging.wake import WakeRules
from oah.errors import LeaseError, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.store.messaging.agent_messages import AgentMessageSweepResult, WakeResult
from oah.ports.store.messaging.mailboxes import SendReceipt
from oah.ports.store.protocol import AcceptedRun
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.services.decision_log import DecisionLog
from oah.services.runs.submit import enqueue_accepted


@dataclass(frozen=True, slots=True)
class AgentNotifier:
    """Enqueues wakes and notifies workers and event streams after messages are sent to agents.

    A failure only delays them until the next relay pass, heartbeat or event poll.
    """

    store: Store
    broker: Broker
    epoch: Callable[[], EpochId | None]

    def __call__(self, sent: Sequence[SendReceipt]) -> None:
        """Send notifications for committed messages."""
        with contextlib.suppress(Unavailable, LeaseError):
            enqueue_accepted(
                self.broker, self.store, self.epoch(), [each.wake for each in sent if each.wake is not None]
            )
            if owners := {each.notify_worker for each in sent if each.notify_worker is not None}:
                self.broker.notify_workers(owners, fail_fast=True)
            newest: dict[SessionId, int] = {}
            for each in sent:
                if each.session_id is not None and each.event_number:
                    newest[each.session_id] = max(each.event_number, newest.get(each.session_id, 0))
            if newest:
                self.broker.publish_event_hints(list(newest.items()))


def wake(
    store: Store,
    broker: Broker,
    epoch: EpochId | None,
    session_id: SessionId,
    workspace_id: WorkspaceId | None,
    *,
    by: str,
) -> WakeResult:
    """Wake a session manually. Raises `NotFound`, `Conflict` (`session_closed`) or `Unavailable` (SQL)."""
    woken = store.agent_messages.wake_session(session_id, workspace_id, by=by)
    with contextlib.suppress(Unavailable, LeaseError):
        if woken.accepted is not None:
            enqueue_accepted(broker, store, epoch, [woken.accepted])
        elif woken.number:
            broker.publish_event_hints([(session_id, woken.number)])
    return woken


@dataclass(frozen=True, slots=True)
class AgentMessageSweep:
    """Leader task that expires and recovers agent messages once a second.

    `overdue` is how long a message may wait for a ready recipient before it is reported.
    """

    store: Store
    broker: Broker
    telemetry: Telemetry
    decisions: DecisionLog
    rules: WakeRules
    overdue: timedelta
    limit: int = 500

    def __call__(self, epoch: EpochId) -> AgentMessageSweepResult:
        """Sweep one batch. Raises `Unavailable`; the relay retries missed enqueues."""
        swept = self.store.message_recovery.sweep_messages(self.rules, limit=self.limit)
        for outcome, count in (("expired", swept.expired), ("dead", swept.dead), ("returned", swept.returned)):
            if count:
                self.telemetry.count("oah_agent_messages_ended_total", count, what=outcome)
        for session_id in swept.stopped:
            self.telemetry.count("oah_wakes_stopped_total")
            self.decisions.record(
                "wake", session_id, "stopped", "too many consecutive attempts to wake the agent failed"
            )
        self._enqueue_wakes(epoch, swept.wakes)
        if swept.event_numbers:
            self.broker.publish_event_hints(list(swept.event_numbers))
        return swept

    def report_overdue(self) -> int:
        """Report overdue messages whose recipient is ready, and return the count."""
        late = self.store.message_recovery.flag_overdue_messages(longer_than=self.overdue)
        count = sum(each.count for each in late)
        self.telemetry.gauge("oah_messages_overdue", count)
        for each in late:
            reason = f"{each.count} messages are waiting, the oldest for {each.oldest.total_seconds():.0f} s"
            self.decisions.record("message", each.session_id, "overdue", reason)
        return count

    def clear(self) -> None:
        """Reset the gauge after losing leadership."""
        self.telemetry.gauge("oah_messages_overdue", 0)

    def _enqueue_wakes(self, epoch: EpochId, wakes: Sequence[AcceptedRun]) -> None:
        for each in wakes:
            self.telemetry.count("oah_wakes_repaired_total")
            self.decisions.record("wake", each.run.session_id, "made", "messages are waiting", run_id=each.run.id)
        enqueue_accepted(self.broker, self.store, epoch, wakes)
