"""Deliver each mailbox message to one member of a queue group, under a lease.

One reader per group distributes messages round-robin to this gateway's writable members. A member holds a message until
it deletes it, disconnects or loses the lease. Leases are extended while the member is responsive. A member that
unsubscribes keeps its messages for one more lease period, so that a draining client can finish them.

In an `auto_ack` mailbox, the gateway holds the lease itself and acknowledges each message that it has written. The
`mq9` mode treats every mailbox that way.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from oah.core.model.ids import MailboxId
from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Priority
from oah.errors import NotFound, RequestError
from oah.gateway.config import AckMode
from oah.gateway.mailboxes.async_service import AsyncMailboxService
from oah.gateway.mailboxes.subscriber import CoalescingTask
from oah.gateway.protocol import message_codec
from oah.gateway.protocol.priority_aliases import delivery_subject
from oah.gateway.subscription import Subscription
from oah.ports.store.messaging.mailboxes import MAX_READ_BYTES, LeasedMessage, MailboxHead

log = logging.getLogger(__name__)

MAX_LEASE_BATCH = 32
"""Maximum messages leased to one member in a batch."""
FULL_RETRY_SECONDS = 0.05
"""Delay before checking again when no member can accept messages."""
JOIN_DELAY_SECONDS = 0.05
"""Delay before the first delivery, so that members which join together share the backlog."""


@dataclass(frozen=True, slots=True)
class GroupKey:
    """Identifies a queue group by mailbox, name and priorities."""

    mailbox_id: MailboxId
    name: str
    priorities: tuple[Priority, ...]


class QueueGroup:
    """The members of one queue group that are connected to this gateway."""

    def __init__(
        self,
        mail: AsyncMailboxService,
        key: GroupKey,
        mailbox: Mailbox,
        on_end: Callable[[QueueGroup], None],
        *,
        auto_ack: bool,
    ) -> None:
        self._mail = mail
        self._on_end = on_end
        self.key = key
        self._mailbox = mailbox
        self._auto_ack = auto_ack
        self._members: list[Subscription] = []
        self._next_index = 0
        self._limit = 1
        self._started = False
        self._delivery_task = CoalescingTask(mail.loop, self._deliver_pending)
        self._unwatch = mail.watch(mailbox.id, self._on_change, seen=mailbox)

    def join(self, subscription: Subscription) -> None:
        """Add a member and start delivering."""
        self._members.append(subscription)
        self._limit = 1  # restart with small batches so the new member gets a share
        self._delivery_task.trigger()

    def leave(self, subscription: Subscription) -> None:
        """Remove a member, and close the group if it was the last."""
        if subscription in self._members:
            self._members.remove(subscription)
        if not self._members:
            self._delivery_task.closed = True
            self._unwatch()
            self._on_end(self)

    def trigger(self) -> None:
        """Check for deliverable messages, such as those whose lease has expired."""
        self._delivery_task.trigger()

    def _on_change(self, head: MailboxHead) -> None:
        if head.gone:
            self._drop_members()
        else:
            self._delivery_task.trigger()

    def _drop_members(self) -> None:
        for member in list(self._members):
            member.connection.reject_subscription(member)
            member.connection.remove_subscription(member)

    async def _deliver_pending(self) -> None:
        if not self._started:
            self._started = True
            await asyncio.sleep(JOIN_DELAY_SECONDS)
        while self._members:
            member = self._next_member()
            if member is None:
                await asyncio.sleep(FULL_RETRY_SECONDS)
                continue
            limit = min(self._limit, member.remaining or self._limit)
            try:
                leased = await self._lease(member, limit)
            except NotFound:
                self._drop_members()
                return
            except RequestError as error:
                log.info("cannot deliver to a queue group: %s", error, extra={"code": error.code})
                self._drop_members()
                return
            if not leased:
                # The member keeps its turn. Otherwise, one of two members would get every message that arrives alone.
                self._next_index -= 1
                return
            self._limit = min(MAX_LEASE_BATCH, self._limit * 2) if len(leased) == limit else 1
            await self._deliver_batch(member, leased)

    async def _lease(self, member: Subscription, limit: int) -> list[LeasedMessage]:
        key = self.key
        if self._auto_ack:  # A disconnect must not release these leases before they are acknowledged.
            receive, holder = self._mail.service.receive, f"{member.holder}.auto"
            return await self._mail.call(
                receive, key.mailbox_id, key.name, holder, limit=limit, priorities=key.priorities
            )
        return await self._mail.lease(
            member.connection,
            member.holder,
            self._mailbox.id,
            key.name,
            limit=limit,
            priorities=key.priorities,
            max_bytes=MAX_READ_BYTES,
        )

    def _next_member(self) -> Subscription | None:
        """Return the next member in round-robin order that can accept messages."""
        for step in range(len(self._members)):
            member = self._members[(self._next_index + step) % len(self._members)]
            if not member.connection.buffer_full and member.remaining != 0:
                self._next_index = (self._next_index + step + 1) % len(self._members)
                return member
        return None

    async def _deliver_batch(self, member: Subscription, leased: Sequence[LeasedMessage]) -> None:
        written = 0
        for each in leased:
            subject = delivery_subject(self._mailbox.address, each.message)
            block = message_codec.build_delivery_headers(each.message, attempt=each.attempt)
            if not member.deliver(subject, each.message.payload, block=block):
                break
            written += 1
            self._mail.record_push()
        await self._mail.release_undelivered(self._mailbox.id, leased[written:])
        if self._auto_ack:
            for each in leased[:written]:
                await self._mail.call(self._mail.service.settle, self._mailbox.id, each.lease_id, ack=True)


class QueueGroups:
    """All queue groups of a gateway. Use only on the event loop thread."""

    def __init__(self, mail: AsyncMailboxService, ack_mode: AckMode) -> None:
        self._mail = mail
        self._ack_mode = ack_mode
        self._groups: dict[GroupKey, QueueGroup] = {}

    def join(self, key: GroupKey, mailbox: Mailbox, subscription: Subscription) -> QueueGroup:
        """Add a subscription to a group, creating the group if needed."""
        group = self._groups.get(key)
        if group is None:
            auto_ack = mailbox.auto_ack or self._ack_mode == "mq9"
            group = self._groups[key] = QueueGroup(self._mail, key, mailbox, self._remove, auto_ack=auto_ack)
        group.join(subscription)
        return group

    async def poll_expired_leases(self) -> None:
        """Wake groups whose mailbox has expired leases, in case no notification was sent.

        Raises:
            Unavailable: If the store cannot be reached.
        """
        mailbox_ids = {key.mailbox_id for key in self._groups}
        if not mailbox_ids:
            return
        ended = await self._mail.call(self._mail.service.find_expired_leases, mailbox_ids)
        for key, group in list(self._groups.items()):
            if key.mailbox_id in ended:
                group.trigger()

    def _remove(self, group: QueueGroup) -> None:
        if self._groups.get(group.key) is group:
            del self._groups[group.key]
