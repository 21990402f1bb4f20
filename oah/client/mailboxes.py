"""Mailboxes: made, sent to, read, subscribed to, and shared out among the members of a group.

Payloads are bytes: in every document that has one, ``payload`` is ``bytes``, whatever the JSON had.
"""

from __future__ import annotations

import base64
import json
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from oah.client.calls import ClientBase, format_timestamp, omit_none, quote_id, to_seconds
from oah.client.sse import follow_frames
from oah.client.transport import Json
from oah.errors import NotFound

GONE_EVENT = "gone"
"""The last event of a subscription: its mailbox has expired or was deleted."""
MAX_POLL_SECONDS = 20.0
"""Seconds that one request of a longer wait takes."""


class MailboxCalls(ClientBase):
    """The client's part that speaks of mailboxes. ``workspace``: only a key of all workspaces needs it."""

    def create_mailbox(
        self,
        address: str | None = None,
        *,
        ttl: timedelta | float | None = None,
        description: str | None = None,
        workspace: str | None = None,
    ) -> Json:
        """A mailbox under a name that others know, or, without ``address``, a private one with an address that nobody
        can guess. Idempotent: ``new`` says whether it was made now; the first ``ttl`` stands. Raises InvalidRequest
        ``invalid_address``, LimitReached."""
        body = omit_none(address=address, ttl_seconds=to_seconds(ttl), description=description)
        # A private one that is made twice is one that nobody knows of.
        return self._request(
            "POST", "/v1/mailboxes", body=body, params=omit_none(workspace=workspace), once=address is None
        )

    def mailboxes(self, *, private: bool = False, workspace: str | None = None, limit: int | None = None) -> list[Json]:
        """By address. ``private``: those with secret addresses and those of sessions, too (scope ``operate``)."""
        params = omit_none(workspace=workspace, private="true" if private else None)
        return self._list("/v1/mailboxes", params, limit=limit)

    def mailbox(self, address: str, *, workspace: str | None = None) -> Json:
        """One mailbox. Raises NotFound ``mailbox_not_found``, ``mailbox_expired``."""
        return self._request("GET", _mailbox_path(address), params=omit_none(workspace=workspace))

    def delete_mailbox(self, address: str, *, workspace: str | None = None) -> bool:
        """With its messages; whether there was one. Raises Conflict for a session's."""
        params = omit_none(workspace=workspace)
        return bool(self._request("DELETE", _mailbox_path(address), params=params)["deleted"])

    # --- messages ---------------------------------------------------------------------------------------------------

    def send_message(
        self,
        address: str,
        payload: bytes | str,
        *,
        priority: str | None = None,
        headers: Mapping[str, str | Sequence[str]] | None = None,
        ttl: timedelta | float | None = None,
        delay: timedelta | float | None = None,
        key: str | None = None,
        tags: Sequence[str] | None = None,
        idempotency_key: str | None = None,
        workspace: str | None = None,
    ) -> Json:
        """Store a message: ``{id, seq, duplicate, …}``; ``seq`` is None while it is delayed. ``priority``: normal,
        urgent or critical. ``key``: an older message of the same key goes. Repeats after lost answers find the first
        message, by the ``idempotency_key`` given or one made here. Raises NotFound, LimitReached ``mailbox_full``,
        PayloadTooLarge."""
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
        return self._request(
            "POST",
            f"{_mailbox_path(address)}/messages",
            body=body,
            params=omit_none(workspace=workspace),
            headers=request_headers,
        )

    def messages(
        self,
        address: str,
        *,
        key: str | None = None,
        tag: str | None = None,
        since: datetime | None = None,
        workspace: str | None = None,
        limit: int | None = None,
    ) -> list[Json]:
        """What is in it, in the order in which it would be read, without payloads; it disturbs nobody."""
        params = omit_none(key=key, tag=tag, since=format_timestamp(since), workspace=workspace)
        return self._list(f"{_mailbox_path(address)}/messages", params, limit=limit)

    def message(self, address: str, seq: int, *, workspace: str | None = None) -> Json:
        """One message, whole; it stays. Raises NotFound."""
        path = f"{_mailbox_path(address)}/messages/{int(seq)}"
        return decode_payload(self._request("GET", path, params=omit_none(workspace=workspace)))

    def delete_message(self, address: str, seq: int, *, workspace: str | None = None) -> bool:
        """Whether something was deleted."""
        path = f"{_mailbox_path(address)}/messages/{int(seq)}"
        return bool(self._request("DELETE", path, params=omit_none(workspace=workspace))["deleted"])

    def purge_mailbox(self, address: str, *, workspace: str | None = None) -> int:
        """Delete all messages; how many there were."""
        response = self._request("DELETE", f"{_mailbox_path(address)}/messages", params=omit_none(workspace=workspace))
        return int(response["deleted"])

    # --- reading ----------------------------------------------------------------------------------------------------

    def subscribe(
        self,
        address: str,
        *,
        priorities: Sequence[str] | None = None,
        after: str | None = None,
        timeout: timedelta | float | None = None,
        workspace: str | None = None,
    ) -> Iterator[Json]:
        """Every message that is there, then each new one as it comes, without gap or repeat; every subscriber gets
        all. Ends when the mailbox is gone.

        Reconnects by itself. ``after``: the ``position`` of a message, to go on after it. Raises TimeoutError,
        NotFound when there is no such mailbox to begin with.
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
        address: str,
        *,
        group: str = "default",
        limit: int = 1,
        wait: timedelta | float = 0,
        holder: str | None = None,
        workspace: str | None = None,
    ) -> list[Json]:
        """The next messages that nobody else of ``group`` has, each under a lease: ``ack`` it (or delete the message)
        before ``lease_seconds`` have passed, or another member gets it. Waits up to ``wait`` for one; else empty.
        ``holder``: a name of your own, to prolong all its leases with ``extend_leases``."""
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

    def ack_message(self, lease_id: str) -> Json:
        """The group is done with it. Raises Conflict ``lease_over``, NotFound ``lease_not_found``: somebody else may
        have it by now."""
        return self._request("POST", f"/v1/mailboxes/leases/{quote_id(lease_id)}/ack")

    def nack_message(self, lease_id: str, *, delay: timedelta | float | None = None) -> Json:
        """Give it back, for the next member, after ``delay``. Raises as ``ack_message``."""
        body = omit_none(delay_seconds=to_seconds(delay)) or None
        return self._request("POST", f"/v1/mailboxes/leases/{quote_id(lease_id)}/nack", body=body)

    def extend_leases(self, holder: str, *, workspace: str | None = None) -> int:
        """What ``holder`` holds is its for another ``lease_seconds``; how many there are."""
        body, params = {"holder": holder}, omit_none(workspace=workspace)
        return int(self._request("POST", "/v1/mailboxes/leases/extend", body=body, params=params)["extended"])

    def trace_message(self, message_id: str) -> Json:
        """Where a message has been, with the time of every hop. Raises NotFound."""
        return self._request("GET", f"/v1/messages/{quote_id(message_id)}/trace")


_END_EVENTS = frozenset({GONE_EVENT})


def decode_payload(document: Mapping[str, Any]) -> Json:
    """A message's document with its payload as bytes, whichever way JSON had it."""
    found: Json = dict(document)
    encoded = found.pop("payload_base64", None)
    if encoded is not None:
        found["payload"] = base64.b64decode(encoded)
    elif isinstance(found.get("payload"), str):
        found["payload"] = found["payload"].encode("utf-8")
    return found


def _mailbox_path(address: str) -> str:
    return f"/v1/mailboxes/{quote_id(address)}"
