"""Waking: the broker hears of the wakes that messages have made, and what time and crashes left undone is done.

The wake itself is a row, written with the message. Everything here is a hint or a repetition.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId, SessionId, WorkspaceId
from oah.core.policy.wake import Rules
from oah.errors import LeaseError, Unavailable
from oah.ports.broker import Broker
from oah.ports.mailboxes import SendReceipt
from oah.ports.messages import AgentMessageSweepResult, WakeResult
from oah.ports.store import AcceptedRun, Store
from oah.ports.telemetry import Telemetry
from oah.services.decisions import DecisionLog
from oah.services.submit import enqueue_accepted


@dataclass(frozen=True, slots=True)
class AgentNotifier:
    """What follows a send to agents, in whatever process sent: wakes are heard of, live turns are spoken into, streams
    are told. Losing it costs the relay's, the heartbeat's or a tailer's next look."""

    store: Store
    broker: Broker
    epoch: Callable[[], EpochId | None]

    def __call__(self, sent: Sequence[SendReceipt]) -> None:
        """After the commit."""
        with contextlib.suppress(Unavailable, LeaseError):
            enqueue_accepted(
                self.broker, self.store, self.epoch(), [each.wake for each in sent if each.wake is not None]
            )
            if owners := {each.look for each in sent if each.look is not None}:
                self.broker.notify_workers(owners, quick=True)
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
    """By hand. Raises NotFound, Conflict ``session_closed``, Unavailable (the store)."""
    woken = store.agent_messages.wake_session(session_id, workspace_id, by=by)
    with contextlib.suppress(Unavailable, LeaseError):
        if woken.accepted is not None:
            enqueue_accepted(broker, store, epoch, [woken.accepted])
        elif woken.number:
            broker.publish_event_hints([(session_id, woken.number)])
    return woken


@dataclass(frozen=True, slots=True)
class AgentMessageSweep:
    """A leader's duty, once a second. ``overdue``: how long a message may be queued although its recipient is ready."""

    store: Store
    broker: Broker
    telemetry: Telemetry
    decisions: DecisionLog
    rules: Rules
    overdue: timedelta
    limit: int = 500

    def __call__(self, epoch: EpochId) -> AgentMessageSweepResult:
        """One bounded pass. Raises Unavailable; what the broker did not hear of the relay repeats."""
        swept = self.store.message_recovery.sweep_messages(self.rules, limit=self.limit)
        for what, count in (("expired", swept.expired), ("dead", swept.dead), ("returned", swept.returned)):
            if count:
                self.telemetry.count("oah_agent_messages_ended_total", count, what=what)
        for session_id in swept.stopped:
            self.telemetry.count("oah_wakes_stopped_total")
            self.decisions.record("wake", session_id, "stopped", "too many wakes failed in a row")
        self._enqueue_wakes(epoch, swept.wakes)
        if swept.told:
            self.broker.publish_event_hints(list(swept.told))
        return swept

    def report_overdue(self) -> int:
        """Messages that nobody delivers although their recipient is ready; how many."""
        late = self.store.message_recovery.flag_overdue_messages(longer_than=self.overdue)
        count = sum(each.count for each in late)
        self.telemetry.gauge("oah_messages_overdue", count)
        for each in late:
            reason = f"{each.count} messages wait, the oldest for {each.oldest.total_seconds():.0f} s"
            self.decisions.record("message", each.session_id, "overdue", reason)
        return count

    def clear(self) -> None:
        """The figure is another's now."""
        self.telemetry.gauge("oah_messages_overdue", 0)

    def _enqueue_wakes(self, epoch: EpochId, wakes: Sequence[AcceptedRun]) -> None:
        for each in wakes:
            self.telemetry.count("oah_wakes_repaired_total")
            self.decisions.record("wake", each.run.session_id, "made", "messages wait", run_id=each.run.id)
        enqueue_accepted(self.broker, self.store, epoch, wakes)
