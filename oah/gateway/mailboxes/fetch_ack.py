"""Handle FETCH and ACK, which lease messages to queue group members on request.

Leases are extended while the fetching connection is alive. An unacknowledged message is redelivered when its lease
expires. Each message is acknowledged individually. In the `mq9` mode, an ACK also covers the earlier messages of
the same fetch. It never covers those that other members are still processing.
"""

from collections import OrderedDict
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from oah.core.model.ids import MailboxId
from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Message, Priority
from oah.errors import NotFound
from oah.gateway.config import AckMode
from oah.gateway.mailboxes.async_service import FETCH_HOLDER_SUFFIX, AsyncMailboxService
from oah.gateway.protocol import responses
from oah.gateway.protocol.request_bodies import FetchRequest
from oah.gateway.protocol.subjects import ProtocolVersion
from oah.gateway.subscription import ClientConnection
from oah.ports.store.messaging.mailboxes import LeasedMessage, Watermarks

MAX_TRACKED_LEASES = 100_000
"""Maximum unacknowledged leases tracked across all groups. The oldest are evicted and later redelivered."""


@dataclass(slots=True)
class _Lease:
    """A fetched message's lease. `earlier` is the one before it that its ACK covers too."""

    id: str
    earlier: _Lease | None
    acknowledged: bool = False


class FetchHandler:
    """Serves FETCH and ACK requests. Use only on the event loop thread."""

    def __init__(self, mail: AsyncMailboxService, ack_mode: AckMode, *, max_bytes: int) -> None:
        self._mail = mail
        self._max_item_bytes = max_bytes - responses.ENVELOPE_BYTES
        self._leases: OrderedDict[tuple[MailboxId, str, int], _Lease] = OrderedDict()
        self._ack_mode = ack_mode

    async def fetch(
        self, connection: ClientConnection, mailbox: Mailbox, request: FetchRequest
    ) -> responses.ResponseBody:
        """Wait for messages up to the requested timeout. Raises `NotFound` if the mailbox is removed."""
        changes = self._mail.create_change_event(mailbox.id)
        try:
            until = self._mail.now() + request.config.max_wait_ms / 1000
            while True:
                changes.clear()
                found = await self._poll(connection, mailbox, request)
                left = until - self._mail.now()
                if found or left <= 0 or connection.close_reason is not None:
                    return responses.build_success(ProtocolVersion.PULL, messages=found)
                await changes.wait(left)
        finally:
            changes.close()

    async def ack(self, mailbox: Mailbox, group: str, seq: int) -> None:
        """Acknowledge a fetched message. Raises `NotFound` if this gateway has no valid lease on it for the group."""
        key = (mailbox.id, group, seq)
        lease = self._leases.get(key)
        has_ended = lease is not None and await self._acknowledge_covered(mailbox.id, lease)
        if self._leases.get(key) is lease:  # not reached on a store error, so the ACK can be retried
            self._leases.pop(key, None)
        if not has_ended:
            raise NotFound("message not found", hint="its lease has expired or it was already acknowledged")

    async def _acknowledge_covered(self, mailbox_id: MailboxId, last: _Lease) -> bool:
        """Acknowledge a message after those that it covers. Return whether it is now acknowledged."""
        pending = []
        lease: _Lease | None = last
        while lease is not None and not lease.acknowledged:
            pending.append(lease)
            lease = lease.earlier
        for lease in reversed(pending):
            if await self._mail.call(self._mail.service.end_lease, mailbox_id, lease.id, ack=True):
                lease.acknowledged = True
        return last.acknowledged

    async def _poll(
        self, connection: ClientConnection, mailbox: Mailbox, request: FetchRequest
    ) -> list[responses.ResponseBody]:
        budget = self._max_item_bytes
        max_bytes = budget * 3 // 5  # leave room for base64 expansion
        if request.group_name is None:
            return self._serialize_within(await self._read_unleased(mailbox, request, max_bytes), budget)
        leased = await self._mail.lease(
            connection,
            connection.name + FETCH_HOLDER_SUFFIX,
            mailbox.id,
            request.group_name,
            limit=request.config.num_msgs,
            priorities=tuple(Priority),
            max_bytes=max_bytes,
        )
        self._track_leases(mailbox.id, request.group_name, leased)
        items = [responses.serialize_message(each.message, attempt=each.attempt) for each in leased]
        fitting, complete = responses.fit_items(items, budget, minimum=1)
        if not complete:
            await self._mail.release_undelivered(mailbox.id, leased[len(fitting) :])
        return list(fitting)

    @staticmethod
    def _serialize_within(messages: list[Message], budget: int) -> list[responses.ResponseBody]:
        return list(responses.fit_items(map(responses.serialize_message, messages), budget, minimum=1)[0])

    async def _read_unleased(self, mailbox: Mailbox, request: FetchRequest, max_bytes: int) -> list[Message]:
        """Read messages without leasing them, for a FETCH that names no group."""
        watermarks = Watermarks()
        if request.deliver == "from_id":
            watermarks = Watermarks(dict.fromkeys(Priority, request.from_id - 1))
        if request.deliver == "latest":
            watermarks = Watermarks(dict.fromkeys(Priority, await self._get_last_seq(mailbox) - 1))
        if request.deliver == "from_time" and request.from_time is not None:
            return await self._read_since(
                mailbox, datetime.fromtimestamp(request.from_time, UTC), request.config.num_msgs, max_bytes
            )
        return await self._mail.read(mailbox.id, watermarks, request.config.num_msgs, tuple(Priority), max_bytes)

    async def _read_since(self, mailbox: Mailbox, cutoff: datetime, limit: int, max_bytes: int) -> list[Message]:
        """Read the first messages that were sent at or after `cutoff`."""
        # The listing has no payloads and its bound is exclusive. It shows where to start reading each priority.
        since = cutoff - timedelta(microseconds=1)
        page = await self._mail.call(self._mail.service.list_messages, mailbox.id, limit=limit, since=since)
        starts = {message.priority: message.seq - 1 for message in reversed(page.items)}
        found = await self._mail.read(mailbox.id, Watermarks(starts), limit, tuple(starts), max_bytes) if starts else []
        # A delayed message may have been sent earlier than the messages before it.
        return [message for message in found if message.sent_at >= cutoff]

    async def _get_last_seq(self, mailbox: Mailbox) -> int:
        """Return the newest sequence number, where the `latest` policy starts."""
        current = await self._mail.call(self._mail.service.mailbox, mailbox.workspace_id, mailbox.address)
        return current.last_seq

    def _track_leases(self, mailbox_id: MailboxId, group: str, batch: list[LeasedMessage]) -> None:
        lease = None
        for leased in batch:
            lease = _Lease(leased.lease_id, earlier=lease if self._ack_mode == "mq9" else None)
            self._leases[(mailbox_id, group, leased.message.seq)] = lease
        while len(self._leases) > MAX_TRACKED_LEASES:
            self._leases.popitem(last=False)
