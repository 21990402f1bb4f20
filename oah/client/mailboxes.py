"""Manage mailboxes, and send, subscribe to and receive messages.

A returned message's `payload` is always `bytes`, however it was encoded in JSON.
"""

import base64
import json
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, cast
from uuid import UUID

from oah.client.base import ClientBase, format_timestamp, omit_none, quote_id, to_seconds
from oah.client.encoding import Ref
from oah.client.sse import follow_frames
from oah.client.transport import Json
from oah.core import documents
from oah.errors import NotFound

GONE_EVENT = "gone"
"""The final event of a subscription, sent when its mailbox expires or is deleted."""
MAX_POLL_SECONDS = 20.0
"""Maximum duration of one long-poll request. Longer waits use several requests."""


class Message(documents.MessageSummary):
    """A mailbox message with its decoded payload."""

    payload: bytes


class LeasedMessage(Message, documents.Lease):
    """A message leased to a member of a queue group."""


class StreamedMessage(Message):
    """A message from a subscription. Pass its `position` as `after` to resume behind it."""

    position: str


class MailboxCalls(ClientBase):
    """Client methods for mailboxes."""

    def create_mailbox(
        self,
        address: str | None = None,
        *,
        ttl: timedelta | float | None = None,
        description: str | None = None,
        auto_ack: bool = False,
        workspace: Ref | None = None,
    ) -> documents.CreatedMailbox:
        """Create a mailbox. An existing mailbox is returned unchanged and keeps its TTL.

        Args:
            address: Public address. If omitted, the mailbox is private and gets an unguessable address.
            ttl: Lifetime of the mailbox, as seconds or a timedelta.
            description: Purpose of the mailbox.
            auto_ack: Acknowledge a message once it is written to a NATS queue subscriber.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Returns:
            The mailbox, with `new` set if this call created it.

        Raises:
            InvalidRequest: `invalid_address` if the address is malformed.
            LimitReached: If the mailbox limit is reached.
        """
        body = omit_none(
            address=address, ttl_seconds=to_seconds(ttl), description=description, auto_ack=auto_ack or None
        )
        # Retrying without an address could leave an orphaned private mailbox.
        return self._fetch(
            documents.CreatedMailbox,
            "POST",
            "/v1/mailboxes",
            body=body,
            params=omit_none(workspace=workspace),
            once=address is None,
        )

    def mailboxes(
        self, *, private: bool = False, workspace: Ref | None = None, limit: int | None = None
    ) -> list[documents.Mailbox]:
        """List mailboxes.

        Args:
            private: Include private and session mailboxes. Requires the `operate` scope.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The mailboxes, ordered by address.
        """
        params = omit_none(workspace=workspace, private="true" if private else None)
        return self._list("/v1/mailboxes", params, limit=limit)

    def mailbox(self, address: Ref, *, workspace: Ref | None = None) -> documents.Mailbox:
        """Get a mailbox.

        Args:
            address: Address of the mailbox.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Returns:
            The mailbox.

        Raises:
            NotFound: `mailbox_not_found` or `mailbox_expired`.
        """
        return self._fetch(documents.Mailbox, "GET", _mailbox_path(address), params=omit_none(workspace=workspace))

    def delete_mailbox(self, address: Ref, *, workspace: Ref | None = None, sent_until: str | None = None) -> bool:
        """Delete a mailbox and its messages.

        Args:
            address: Address of the mailbox.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            sent_until: Delete no message that was sent later. Pass the `counted_at` of `mailbox`.

        Returns:
            True once the mailbox is deleted.

        Raises:
            NotFound: If the mailbox does not exist.
            Conflict: If it is a session mailbox, or `mailbox_changed` if a message was sent after `sent_until`.
        """
        params = omit_none(workspace=workspace, sent_until=sent_until)
        return bool(self._request("DELETE", _mailbox_path(address), params=params)["deleted"])

    # Messages

    def send_message(
        self,
        address: Ref,
        payload: bytes | str | Path,
        *,
        priority: str | None = None,
        headers: Mapping[str, str | Sequence[str]] | None = None,
        ttl: timedelta | float | None = None,
        delay: timedelta | float | None = None,
        key: str | None = None,
        tags: Sequence[str] | None = None,
        idempotency_key: str | UUID | None = None,
        workspace: Ref | None = None,
    ) -> documents.SendReceipt:
        """Send a message to a mailbox.

        Args:
            address: Address of the mailbox.
            payload: Message body. Text is encoded as UTF-8. A `Path` sends the file's bytes.
            priority: `normal` (default), `urgent` or `critical`.
            headers: Message headers, each with one or more values.
            ttl: Time until the message expires, as seconds or a timedelta.
            delay: Time until the message becomes visible, as seconds or a timedelta.
            key: Replace any older message that has this key.
            tags: Tags to filter listings by.
            idempotency_key: Key that makes repeated requests return the first result. Generated if omitted.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Returns:
            The message's `id` and `seq`, and whether it was a `duplicate`. `seq` is None while it is delayed.

        Raises:
            NotFound: If the mailbox does not exist.
            LimitReached: `mailbox_full` if the mailbox is full.
            PayloadTooLarge: If the payload is too large.
        """
        if isinstance(payload, Path):
            payload = payload.read_bytes()
        body = omit_none(
            payload=payload if isinstance(payload, str) else None,
            payload_base64=None if isinstance(payload, str) else base64.b64encode(payload).decode(),
            priority=priority,
            headers=headers,
            ttl_seconds=to_seconds(ttl),
            delay_seconds=to_seconds(delay),
            key=key,
            tags=None if tags is None else list(tags),
        )
        request_headers = {"idempotency-key": idempotency_key or uuid.uuid4().hex}
        return self._fetch(
            documents.SendReceipt,
            "POST",
            f"{_mailbox_path(address)}/messages",
            body=body,
            params=omit_none(workspace=workspace),
            headers=request_headers,
        )

    def messages(
        self,
        address: Ref,
        *,
        key: str | None = None,
        tag: str | None = None,
        since: datetime | None = None,
        workspace: Ref | None = None,
        limit: int | None = None,
    ) -> list[documents.MessageSummary]:
        """List messages without consuming them.

        Args:
            address: Address of the mailbox.
            key: Only include messages with this key.
            tag: Only include messages with this tag.
            since: Only include messages sent since this time.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The messages without their payloads, in delivery order.
        """
        params = omit_none(key=key, tag=tag, since=format_timestamp(since), workspace=workspace)
        return self._list(f"{_mailbox_path(address)}/messages", params, limit=limit)

    def message(self, address: Ref, seq: int, *, workspace: Ref | None = None) -> Message:
        """Get a message without consuming it.

        Args:
            address: Address of the mailbox.
            seq: Sequence number of the message.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Returns:
            The message with its payload.

        Raises:
            NotFound: If the mailbox or message does not exist.
        """
        path = f"{_mailbox_path(address)}/messages/{int(seq)}"
        return cast(Message, decode_payload(self._request("GET", path, params=omit_none(workspace=workspace))))

    def delete_message(self, address: Ref, seq: int, *, workspace: Ref | None = None) -> bool:
        """Delete a message for all readers.

        Args:
            address: Address of the mailbox.
            seq: Sequence number of the message.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Returns:
            Whether the message existed.
        """
        path = f"{_mailbox_path(address)}/messages/{int(seq)}"
        return bool(self._request("DELETE", path, params=omit_none(workspace=workspace))["deleted"])

    def purge_mailbox(self, address: Ref, *, workspace: Ref | None = None, sent_until: str | None = None) -> int:
        """Delete all messages but keep the mailbox.

        Args:
            address: Address of the mailbox.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            sent_until: Delete no message that was sent later. Pass the `counted_at` of `mailbox`.

        Returns:
            The number of messages deleted.
        """
        params = omit_none(workspace=workspace, sent_until=sent_until)
        response = self._request("DELETE", f"{_mailbox_path(address)}/messages", params=params)
        return int(response["deleted"])

    # Subscriptions and queue groups

    def subscribe(
        self,
        address: Ref,
        *,
        priorities: Sequence[str] | None = None,
        after: str | None = None,
        timeout: timedelta | float | None = None,
        workspace: Ref | None = None,
    ) -> Iterator[StreamedMessage]:
        """Stream existing and new messages until the mailbox expires or is deleted.

        Every subscriber gets every message. The stream reconnects automatically, without gaps or duplicates.

        Args:
            address: Address of the mailbox.
            priorities: Only include these priorities.
            after: The `position` of the message to resume after.
            timeout: Maximum duration of the stream, as seconds or a timedelta.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Yields:
            Each message with its payload and `position`.

        Raises:
            NotFound: If the mailbox does not exist when the stream starts.
            TimeoutError: If the timeout expires.
        """
        deadline = None if timeout is None else time.monotonic() + (to_seconds(timeout) or 0.0)
        params = omit_none(priority=list(priorities) if priorities else None, workspace=workspace)
        frames = follow_frames(
            self._api,
            f"{_mailbox_path(address)}/subscribe",
            after=after,
            deadline=deadline,
            ends=_END_EVENTS,
            params=params,
        )
        started = False
        try:
            for frame in frames:
                started = True
                if frame.name in _END_EVENTS:
                    return
                yield decode_payload({**json.loads(frame.data), "position": frame.id})
        except NotFound:
            if not started:
                raise

    def receive_messages(
        self,
        address: Ref,
        *,
        group: str = "default",
        limit: int = 1,
        wait: timedelta | float = 0,
        holder: str | None = None,
        workspace: Ref | None = None,
    ) -> list[LeasedMessage]:
        """Lease the next available messages for a queue group.

        Acknowledge or delete each message before its lease expires, or it is redelivered.

        Args:
            address: Address of the mailbox.
            group: Name of the queue group.
            limit: Maximum number of messages, up to 100.
            wait: Maximum wait for the first message, as seconds or a timedelta.
            holder: Name of this member, for use with `extend_leases`.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Returns:
            The messages, or an empty list if none arrived in time. Each has its `payload` as bytes, and the fields of
            `documents.MessageSummary` and `documents.Lease`.
        """
        end = time.monotonic() + (to_seconds(wait) or 0.0)
        while True:
            remaining = max(0.0, end - time.monotonic())
            poll_seconds = min(remaining, MAX_POLL_SECONDS)
            body = omit_none(group=group, limit=limit, wait_seconds=poll_seconds, holder=holder)
            response = self._request(
                "POST",
                f"{_mailbox_path(address)}/receive",
                body=body,
                params=omit_none(workspace=workspace),
                patience=poll_seconds,
            )
            if response["items"] or remaining <= MAX_POLL_SECONDS:
                return [decode_payload(item) for item in response["items"]]

    def ack_message(self, lease_id: Ref) -> documents.LeaseSettlement:
        """Acknowledge a leased message for its group.

        Args:
            lease_id: Lease ID from `receive_messages`.

        Returns:
            The `lease_id`, the mailbox `address` and how the lease was `settled`.

        Raises:
            Conflict: `lease_over` if the lease has ended. Another member may have the message.
            NotFound: `lease_not_found` if the lease no longer exists.
        """
        return self._fetch(
            documents.LeaseSettlement, "POST", f"/v1/mailboxes/leases/{quote_id(lease_id, 'lease_id')}/ack"
        )

    def nack_message(self, lease_id: Ref, *, delay: timedelta | float | None = None) -> documents.LeaseSettlement:
        """Return a leased message to its group for redelivery.

        Args:
            lease_id: Lease ID from `receive_messages`.
            delay: Time before redelivery, as seconds or a timedelta.

        Returns:
            The `lease_id`, the mailbox `address` and how the lease was `settled`.

        Raises:
            Conflict: `lease_over` if the lease has ended.
            NotFound: `lease_not_found` if the lease no longer exists.
        """
        body = omit_none(delay_seconds=to_seconds(delay)) or None
        return self._fetch(
            documents.LeaseSettlement, "POST", f"/v1/mailboxes/leases/{quote_id(lease_id, 'lease_id')}/nack", body=body
        )

    def extend_leases(self, holder: str, *, workspace: Ref | None = None) -> int:
        """Renew all of a holder's leases for another lease period.

        Args:
            holder: The name passed to `receive_messages`.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Returns:
            The number of leases renewed.
        """
        body, params = {"holder": holder}, omit_none(workspace=workspace)
        return int(self._request("POST", "/v1/mailboxes/leases/extend", body=body, params=params)["extended"])

    def trace_message(self, message_id: Ref) -> documents.MessageTrace:
        """Get a message's delivery history.

        Args:
            message_id: ID of the message.

        Returns:
            The timestamped `hops` and the message's state in its queue `groups`.

        Raises:
            NotFound: If the message does not exist.
        """
        return self._fetch(documents.MessageTrace, "GET", f"/v1/messages/{quote_id(message_id)}/trace")


_END_EVENTS = frozenset({GONE_EVENT})


def decode_payload(document: Mapping[str, Any]) -> Any:
    """Return a copy of a message with its payload decoded to bytes."""
    found: Json = dict(document)
    encoded = found.pop("payload_base64", None)
    if encoded is not None:
        found["payload"] = base64.b64decode(encoded)
    elif isinstance(found.get("payload"), str):
        found["payload"] = found["payload"].encode("utf-8")
    return found


def _mailbox_path(address: Ref) -> str:
    return f"/v1/mailboxes/{quote_id(address, 'address')}"
