"""Send and acknowledge session messages, and wake agents."""

import uuid
from datetime import timedelta
from uuid import UUID

from oah.client.base import ClientBase, omit_none, quote_id, to_seconds
from oah.client.encoding import Ref
from oah.core import documents


class AgentMessageCalls(ClientBase):
    """Client methods for messages to a session's agent."""

    def send_to_session(
        self,
        session_id: Ref,
        text: str,
        *,
        mode: str | None = None,
        priority: str | None = None,
        ttl: timedelta | float | None = None,
        delay: timedelta | float | None = None,
        callback: Ref | None = None,
        idempotency_key: str | UUID | None = None,
    ) -> documents.SentAgentMessage:
        """Send a message to a session's agent.

        Args:
            session_id: ID of the session.
            text: Message text.
            mode: `wait` for the next turn boundary (default), `steer` into the active turn, or `run` as a run.
            priority: `normal` (default), `urgent` or `critical`.
            ttl: Time until the message expires, as seconds or a timedelta.
            delay: Time before the message can be delivered, as seconds or a timedelta.
            callback: ID of a webhook to notify of later state changes.
            idempotency_key: Key that makes repeated requests return the first result. Generated if omitted.

        Returns:
            The message, with its delivery `state` and `outcome`.

        Raises:
            Conflict: `session_closed` if the session is closed.
            LimitReached: `mailbox_full` if the session's mailbox is full.
        """
        body = omit_none(
            text=text,
            mode=mode,
            priority=priority,
            ttl_seconds=to_seconds(ttl),
            delay_seconds=to_seconds(delay),
            callback=callback,
        )
        headers = {"idempotency-key": idempotency_key or uuid.uuid4().hex}
        return self._fetch(
            documents.SentAgentMessage,
            "POST",
            f"/v1/sessions/{quote_id(session_id)}/messages",
            body=body,
            headers=headers,
        )

    def session_messages(
        self, session_id: Ref, *, state: str | None = None, limit: int | None = None
    ) -> list[documents.AgentMessage]:
        """List a session's messages.

        Args:
            session_id: ID of the session.
            state: Only include messages in this state.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The messages without their text, newest first.
        """
        return self._list(f"/v1/sessions/{quote_id(session_id)}/messages", omit_none(state=state), limit=limit)

    def session_message(self, session_id: Ref, message_id: Ref) -> documents.AgentMessageDetail:
        """Get a session message.

        Args:
            session_id: ID of the session.
            message_id: ID of the message.

        Returns:
            The message with its text.

        Raises:
            NotFound: If the session or message does not exist.
        """
        return self._fetch(
            documents.AgentMessageDetail, "GET", f"/v1/sessions/{quote_id(session_id)}/messages/{quote_id(message_id)}"
        )

    def message_cursors(self, session_id: Ref) -> documents.MessageCursors:
        """Get the delivery progress of a session's messages.

        Args:
            session_id: ID of the session.

        Returns:
            The `received`, `acked` and `last` sequence numbers.
        """
        page = self._request("GET", f"/v1/sessions/{quote_id(session_id)}/messages", params={"limit": 1})
        cursors: documents.MessageCursors = page["cursors"]
        return cursors

    def ack_session_messages(self, session_id: Ref, up_to: int) -> documents.MessageCursors:
        """Acknowledge delivered messages. The agent calls this with its run key.

        Args:
            session_id: ID of the session.
            up_to: Highest sequence number to acknowledge.

        Returns:
            The updated `received`, `acked` and `last` sequence numbers.
        """
        return self._fetch(
            documents.MessageCursors, "POST", f"/v1/sessions/{quote_id(session_id)}/messages/ack", body={"up_to": up_to}
        )

    def wake_session(self, session_id: Ref) -> documents.WakeResult:
        """Start a session's agent to deliver pending messages, even if earlier wakes failed.

        Args:
            session_id: ID of the session.

        Returns:
            The `run_id` of the wake, or the reason in `why_not` if none was started.

        Raises:
            NotFound: If the session does not exist.
            Conflict: If the session's state does not allow a wake.
        """
        return self._fetch(documents.WakeResult, "POST", f"/v1/sessions/{quote_id(session_id)}/wake", body={})
