"""Push a mailbox's stored and new messages to a subscriber, once each and highest priority first.

One loop reads small batches of undelivered messages and writes them to the client. The mailbox watch starts before the
first read, so no message is missed. Reads follow the client's pace, which lets a new critical message overtake the
backlog.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Message
from oah.errors import NotFound, OahError
from oah.gateway.mailboxes.async_service import AsyncMailboxService
from oah.gateway.protocol import message_codec
from oah.gateway.protocol.priority_aliases import delivery_subject, is_selected
from oah.gateway.protocol.subjects import MailboxSelector
from oah.gateway.subscription import Subscription
from oah.ports.store.messaging.mailboxes import MailboxHead, Watermarks

log = logging.getLogger(__name__)

MIN_READ_BATCH, MAX_READ_BATCH = 4, 256
"""Bounds on the number of messages per read."""
READ_BATCH_BYTES = 65_536
"""Payload bytes per read. A larger message is read on its own."""
READ_RETRY_SECONDS = 0.5
"""Delay before retrying after a store error."""


class CoalescingTask:
    """Runs `work` when triggered, merging triggers that arrive while it runs. Use only on the event loop thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Callable[[], Awaitable[None]]) -> None:
        self._loop = loop
        self._work = work
        self._pending = False
        self._task: asyncio.Task[None] | None = None
        self.closed = False

    def trigger(self) -> None:
        """Schedule another call of `work`."""
        self._pending = True
        if self._task is None and not self.closed:
            self._task = self._loop.create_task(self._run())

    async def _run(self) -> None:
        try:
            while self._pending and not self.closed:
                self._pending = False
                await self._run_once()
        finally:
            self._task = None

    async def _run_once(self) -> None:
        try:
            await self._work()
        except OahError as error:
            log.warning("cannot read a mailbox; retrying: %s", error, extra={"code": error.code})
            self._pending = True
            await asyncio.sleep(READ_RETRY_SECONDS)


class MailboxSubscriber:
    """Delivers a mailbox's messages to one subscription that is not in a queue group."""

    def __init__(
        self, mail: AsyncMailboxService, subscription: Subscription, mailbox: Mailbox, selector: MailboxSelector
    ) -> None:
        self._mail = mail
        self._subscription = subscription
        self._mailbox = mailbox
        self._selector = selector
        self._watermarks = Watermarks()
        self._limit = MIN_READ_BATCH
        self._delivery_task = CoalescingTask(mail.loop, self._deliver_pending)
        self._unwatch = mail.watch(mailbox.id, self._on_change, seen=mailbox)
        self._delivery_task.trigger()

    def leave(self, subscription: Subscription) -> None:
        """Stop delivering and stop watching the mailbox."""
        self._delivery_task.closed = True
        self._unwatch()

    def _on_change(self, head: MailboxHead) -> None:
        if head.gone:
            self._on_mailbox_gone()
        else:
            self._delivery_task.trigger()

    def _on_mailbox_gone(self) -> None:
        """End the subscription with a non-fatal error because the mailbox expired or was deleted."""
        subscription = self._subscription
        if not subscription.gone:
            subscription.connection.reject_subscription(subscription)
            subscription.connection.remove_subscription(subscription)

    async def _deliver_pending(self) -> None:
        while not self._subscription.gone:
            try:
                messages = await self._mail.read(
                    self._mailbox.id, self._watermarks, self._limit, self._selector.priorities, READ_BATCH_BYTES
                )
            except NotFound:
                self._on_mailbox_gone()
                return
            if not messages:
                return
            self._write(messages)
            self._limit = (
                min(MAX_READ_BATCH, self._limit * 2)
                if len(messages) == self._limit
                else max(MIN_READ_BATCH, len(messages))
            )
            await self._subscription.connection.wait_writable()

    def _write(self, found: Sequence[Message]) -> None:
        """Write messages until the client's buffer is full. The rest are read again, because they may expire."""
        connection = self._subscription.connection
        for message in found:
            if connection.buffer_full:
                return
            if is_selected(message, self._selector):
                subject = delivery_subject(self._mailbox.address, message)
                block = message_codec.build_delivery_headers(message)
                if not self._subscription.deliver(subject, message.payload, block=block):
                    return
                self._mail.record_push()
            self._watermarks = self._watermarks.advance(message)
