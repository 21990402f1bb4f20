"""Test helpers for agent messages, built on the store driver."""

from collections.abc import Sequence
from datetime import timedelta
from itertools import count
from typing import Any

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import MessageId, SessionId
from oah.core.model.messaging.message import AgentMessage, MessageMode, MessageState, Sender, WakeMode
from oah.core.model.runs.run import Outcome, Run, RunError, RunStatus
from oah.core.policy.messaging.wake import WakeRules
from oah.errors import RequestError
from oah.ports.store.messaging.agent_messages import AgentMessageSweepResult, InjectionReport, MessageFilter
from oah.ports.store.messaging.mailboxes import AgentDeliveryOptions, NewMessage, SendReceipt
from oah.ports.store.protocol import RunFence, RunTransitionResult, Settlement
from oah.ports.store.types import SubmitLimits
from tests.support.harnesses.store_driver import StoreDriver, fence_of

HOUR = timedelta(hours=1)
NOW = WakeRules(pause=timedelta(0), failures=3)


class AgentMail:
    """Driver that sends messages to one session and simulates their delivery."""

    def __init__(self, store_driver: StoreDriver, session: str) -> None:
        self.store_driver = store_driver
        self.store = store_driver.store
        self.session = SessionId(session)
        self._ids = count(1)

    def eager(self) -> AgentMail:
        """Let incoming messages start the session's agent."""
        self.store.sessions.update_session(self.session, None, {"wake": WakeMode.EAGER.value})
        return self

    def resumable(self) -> AgentMail:
        """Set a conversation reference so that the session can be resumed."""
        self.store.sessions.update_session(self.session, None, {"session_ref": "ref-1"})
        return self

    def send(self, *texts: str, **more: Any) -> list[SendReceipt]:
        """Send messages and assert that all are accepted."""
        answers = self.try_send(*texts, **more)
        sent = [each for each in answers if isinstance(each, SendReceipt)]
        assert len(sent) == len(answers), answers
        return sent

    def try_send(
        self,
        *texts: str,
        mode: MessageMode = MessageMode.WAIT,
        sender: Sender | None = None,
        callback: str | None = None,
        limit: int = 256,
        limits: SubmitLimits | None = None,
        **more: Any,
    ) -> list[SendReceipt | RequestError]:
        """Send in one batch."""
        more.setdefault("ttl", HOUR)
        options = AgentDeliveryOptions(mode=mode, sender=sender or Sender(by="key:k1"), callback=callback)
        return self.store.message_sends.send_messages(
            [
                NewMessage(
                    id=MessageId(f"msg_{self.session}_{next(self._ids):04d}"),
                    workspace_id=DEFAULT_WORKSPACE,
                    address=self.session,
                    payload=text.encode(),
                    for_agent=options,
                    wake_pause=timedelta(0),
                    **more,
                )
                for text in texts
            ],
            session_messages=limit,
            limits=limits,
        )

    def start(self) -> tuple[Run, RunFence]:
        """Start the next run of the session."""
        begun = self.store_driver.start(self.session)
        return begun.run, fence_of(begun)

    def start_parked(self) -> tuple[Run, RunFence]:
        """Start the next run as the owner of the warm agent."""
        owner = self.store_driver.owner(self.session)
        begun = self.store_driver.start(self.session, owner.token, worker=owner.worker_id)
        return begun.run, fence_of(begun)

    def nothing_to_start(self) -> bool:
        """Try to start a run and return whether none was eligible."""
        return type(self.store_driver.try_start(self.store_driver.claim(self.session))[0]).__name__ == "NothingEligible"

    def take(self, fence: RunFence, *, limit: int = 5) -> AgentMessage | None:
        """Take the next message, if any."""
        taken = self.store.agent_messages.take_messages(fence, limit=1, most_attempts=limit).messages
        return taken[0] if taken else None

    def taken(self, fence: RunFence, *, limit: int = 5) -> AgentMessage:
        """Take the next message, which must exist."""
        message = self.take(fence, limit=limit)
        assert message is not None
        return message

    def over(self, fence: RunFence, message: AgentMessage, outcome: str = "confirmed") -> MessageState:
        """Report that the message's turn has ended."""
        return self.done(fence, message, outcome, turn_over=True)

    def done(self, fence: RunFence, message: AgentMessage, outcome: str = "confirmed", **more: Any) -> MessageState:
        """Report a delivery outcome and return the message's new state."""
        done = InjectionReport(message_id=message.message_id, delivery_id=message.delivery_id, outcome=outcome, **more)
        return self.store.agent_messages.record_injections(fence, [done]).states[0]

    def deliver_all(self, fence: RunFence) -> list[str]:
        """Deliver and acknowledge all messages in order. Return their texts."""
        texts = []
        while (message := self.take(fence)) is not None:
            texts.append(message.payload.decode())
            assert self.over(fence, message) is MessageState.ACKED
        return texts

    def end(
        self, fence: RunFence, status: RunStatus = RunStatus.COMPLETED, *, keep: bool = False, agent: str = "fresh"
    ) -> RunTransitionResult:
        """Settle the attempt."""
        error = RunError("agent_not_ready", "it broke") if status is RunStatus.FAILED else None
        outcome = Outcome(status, "done", error=error, agent=agent)
        return self.store.attempts.settle([Settlement(fence, outcome, keep_owner=keep)])[0]

    def talked(self, *, keep: bool = False) -> None:
        """Complete one run so that the session has a conversation."""
        self.store_driver.submit(self.session)
        _, fence = self.start()
        self.end(fence, keep=keep)

    def sweep(self, rules: WakeRules = NOW) -> AgentMessageSweepResult:
        """Run one message sweep."""
        return self.store.message_recovery.sweep_messages(rules)

    def states(self) -> list[str]:
        """Return the states of all messages, oldest first."""
        return [each.state.value for each in self.all()]

    def all(self) -> Sequence[AgentMessage]:
        """Return all messages, oldest first."""
        found = self.store.agent_messages.list_agent_messages(MessageFilter(session_id=self.session, limit=1_000)).items
        return sorted(found, key=lambda message: message.seq or 0)

    def one(self, message_id: str) -> AgentMessage:
        """Return a message with its payload."""
        return self.store.agent_messages.get_agent_message(MessageId(message_id), None)

    def events(self, kind: str = "message.") -> list[str]:
        """Return the session's event types that start with `kind`."""
        return [each for each in self.store_driver.events(self.session) if each.startswith(kind)]

    def expire(self, message_id: str) -> None:
        """Move the message's expiry into the past."""
        timestamp = "1" if self.store_driver.url.startswith("sqlite") else "now() - interval '1 second'"
        for table, key in (("agent_messages", "message_id"), ("messages", "id")):
            self.store_driver.behind.query(f"UPDATE {table} SET expires_at = {timestamp} WHERE {key} = ?", message_id)

    def older(self, message_id: str) -> None:
        """Backdate the message by two hours."""
        sqlite = self.store_driver.url.startswith("sqlite")
        timestamp = "created_at - 7200000000" if sqlite else "created_at - interval '2 hours'"
        self.store_driver.behind.query(
            f"UPDATE agent_messages SET created_at = {timestamp} WHERE message_id = ?", message_id
        )

    def audit(self) -> None:
        """Assert the store invariants and the count of unsettled messages."""
        self.store_driver.audit()
        [(counted, unsettled)] = self.store_driver.behind.query(
            "SELECT unsettled, (SELECT count(*) FROM agent_messages WHERE session_id = s.id"
            " AND state IN ('queued', 'delivered')) FROM sessions s WHERE id = ?",
            self.session,
        )
        assert counted == unsettled
