"""Serve mailbox subscriptions and the long-polling receive requests of queue groups.

A subscription keeps a *watermark* for each priority: the sequence number of the last message that it sent. It sends the
messages above the watermarks and then waits for a notification. Lost or repeated notifications therefore cause no gaps
or duplicates.

Only one small batch is buffered per client. It is read again when it gets stale or the mailbox changes, so that expired
and deleted messages are skipped and urgent ones go first.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta

from starlette.concurrency import run_in_threadpool

from oah.api.schemas.message_responses import encode_sse_frame, message_frame
from oah.api.streaming.mailbox_notifier import GroupPollState, MailboxNotifier, ReaderSignal, WatchedMailbox
from oah.core.model.ids import MailboxId
from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Message, Priority
from oah.errors import NotFound, RequestError, Unauthorized, Unavailable
from oah.ports.clock import Clock
from oah.ports.store.messaging.mailboxes import LeasedMessage, Watermarks
from oah.services.messaging.mailboxes import MailboxService

BATCH_SIZE = 32
BATCH_BYTES = 1_048_576
STALE_SECONDS = 1.0
"""Age at which a batch is read again instead of being sent."""
STALE_AFTER_CHANGE_SECONDS = 0.05
"""Maximum age of a batch once the mailbox has changed. Zero would make a busy mailbox cost one query per message."""
ACCESS_CHECK_SECONDS = 5.0
"""Interval between access checks. Keys can be revoked, and run keys expire with their attempt."""
SUBSCRIPTION_POLL_SECONDS = 60.0
"""Interval at which a subscription polls the store when no notification arrives."""
RECEIVE_POLL_SECONDS = 5.0
"""Interval at which a receive polls the store when no notification arrives."""

AccessCheck = Callable[[], None]
"""Callback that raises `Unauthorized` once the caller has lost access."""
SharedReadKey = tuple[MailboxId, int, tuple[tuple[Priority, int], ...], tuple[Priority, ...]]


@dataclass(frozen=True, slots=True, kw_only=True)
class MailboxReadOptions:
    """The caller, mailbox and starting position of a read."""

    mailbox: Mailbox
    by: str
    limit: int
    """The caller's limit on concurrent readers."""
    watermarks: Watermarks
    priorities: tuple[Priority, ...]
    keep_alive: timedelta
    allowed: AccessCheck


class MailboxSubscriptions:
    """The process's mailbox subscriptions. Use only from the event loop."""

    def __init__(self, mailboxes: MailboxService, clock: Clock, notifier: MailboxNotifier) -> None:
        self._mailboxes = mailboxes
        self.clock = clock
        self.notifier = notifier
        self._reads: dict[SharedReadKey, asyncio.Task[list[Message]]] = {}

    def open(self, options: MailboxReadOptions) -> AsyncIterator[bytes]:
        """Return the SSE frames of a new subscription, which ends when its mailbox is gone."""
        return _Stream(self, options).frames()

    async def read(
        self, mailbox_id: MailboxId, turn: int, watermarks: Watermarks, priorities: tuple[Priority, ...]
    ) -> list[Message]:
        """Read the next batch. Readers at the same position and mailbox version share one query.

        Raises `NotFound` if the mailbox is gone, or `Unavailable`.
        """
        key = (mailbox_id, turn, tuple(sorted(watermarks.watermarks.items())), priorities)
        task = self._reads.get(key)
        if task is None:
            task = asyncio.create_task(run_in_threadpool(self._read_batch, mailbox_id, watermarks, priorities))
            self._reads[key] = task
            task.add_done_callback(lambda done: self._on_read_done(key, done))
        return await asyncio.shield(task)

    def _on_read_done(self, key: SharedReadKey, done: asyncio.Task[list[Message]]) -> None:
        self._reads.pop(key, None)
        if not done.cancelled():
            done.exception()  # Mark the exception as retrieved, in case all readers have left.

    def _read_batch(
        self, mailbox_id: MailboxId, watermarks: Watermarks, priorities: Sequence[Priority]
    ) -> list[Message]:
        return self._mailboxes.read_messages(
            mailbox_id, watermarks, limit=BATCH_SIZE, priorities=priorities, max_bytes=BATCH_BYTES
        )


class _Stream:
    """One client's subscription."""

    def __init__(self, subscriptions: MailboxSubscriptions, options: MailboxReadOptions) -> None:
        self._subscriptions = subscriptions
        self._options = options
        self._id = options.mailbox.id
        self._watermarks = options.watermarks
        self._keep_alive_seconds = options.keep_alive.total_seconds()
        self._access_checked_at = self._last_sent_at = subscriptions.clock.monotonic()

    async def frames(self) -> AsyncIterator[bytes]:
        """Yield frames until the mailbox is gone, the client disconnects or the process stops."""
        yield b"retry: 1000\n: connected\n\n"
        options, notifier = self._options, self._subscriptions.notifier
        try:
            with notifier.register_reader(self._id, options.by, limit=options.limit) as (watched, signal):
                while not notifier.closing:
                    sent = False
                    async for part in self._stream_batch(watched, signal):
                        sent = True
                        yield part
                    if sent:
                        continue
                    async for comment in self._idle(signal):
                        yield comment
        except NotFound as error:
            yield encode_sse_frame(
                "gone", {"address": options.mailbox.address, "code": error.code, "message": error.message}
            )
        except Unavailable, RequestError:
            return  # The client gets the error when it reconnects with Last-Event-ID.

    async def _idle(self, signal: ReaderSignal) -> AsyncIterator[bytes]:
        """Yield keep-alive comments until a notification arrives or the next poll is due."""
        now = self._subscriptions.clock.monotonic
        until = now() + SUBSCRIPTION_POLL_SECONDS
        while not await signal.wait(max(0.0, min(self._last_sent_at + self._keep_alive_seconds, until) - now())):
            if now() >= until:
                return
            await self._check_access()
            self._last_sent_at = now()
            yield b": keep-alive\n\n"

    async def _stream_batch(self, box: WatchedMailbox, signal: ReaderSignal) -> AsyncIterator[bytes]:
        """Yield one batch of messages, stopping early if it becomes stale."""
        await self._check_access()
        signal.clear()
        messages = await self._subscriptions.read(self._id, box.version, self._watermarks, self._options.priorities)
        read = self._subscriptions.clock.monotonic()
        for message in messages:
            if self._subscriptions.clock.monotonic() - read > (
                STALE_AFTER_CHANGE_SECONDS if signal.is_set else STALE_SECONDS
            ):
                return
            self._watermarks = self._watermarks.advance(message)
            self._last_sent_at = self._subscriptions.clock.monotonic()
            yield message_frame(self._id, message, self._watermarks)

    async def _check_access(self) -> None:
        """Revalidate the caller if a check is due. Raises `Unauthorized`."""
        now = self._subscriptions.clock.monotonic()
        if now - self._access_checked_at >= ACCESS_CHECK_SECONDS:
            await run_in_threadpool(self._options.allowed)
            self._access_checked_at = now


@dataclass(frozen=True, slots=True)
class LongPollReceive:
    """A receive that waits for a queue group's next message."""

    notifier: MailboxNotifier
    clock: Clock
    options: MailboxReadOptions
    group: str

    async def wait_for_messages(
        self, take: Callable[[], list[LeasedMessage]], *, wait: timedelta, hung_up: Callable[[], Awaitable[object]]
    ) -> list[LeasedMessage]:
        """Call `take` until it returns messages, `wait` elapses or the client disconnects.

        Raises `Unauthorized`, or any error from `take`.
        """
        options, notifier = self.options, self.notifier
        end = self.clock.monotonic() + wait.total_seconds()
        with notifier.register_reader(options.mailbox.id, options.by, limit=options.limit) as (watched, signal):
            group_state = watched.groups.setdefault((self.group, options.priorities), GroupPollState())
            disconnected = asyncio.ensure_future(hung_up())
            disconnected.add_done_callback(lambda _: signal.notify())
            try:
                notified = False
                while True:
                    signal.clear()
                    taken = await self._poll(take, watched, group_state, disconnected, trust_hint=notified)
                    remaining = end - self.clock.monotonic()
                    if taken or remaining <= 0 or notifier.closing or disconnected.done():
                        return taken
                    notified = await signal.wait(min(remaining, RECEIVE_POLL_SECONDS))
            finally:
                disconnected.cancel()

    async def _poll(
        self,
        take: Callable[[], list[LeasedMessage]],
        box: WatchedMailbox,
        share: GroupPollState,
        gone: asyncio.Future[object],
        *,
        trust_hint: bool,
    ) -> list[LeasedMessage]:
        """Try to lease messages.

        With `trust_hint`, skip the query if another member of the group found none since the last notification.
        """
        async with share.lock:
            version = box.version
            if gone.done() or (trust_hint and share.empty_at_version == version):
                return []
            if self.options.allowed is not allow_always:
                await run_in_threadpool(self.options.allowed)
            taken = await run_in_threadpool(take)
            if not taken:
                share.empty_at_version = version
            return taken


def allow_always() -> None:
    """Allow access unconditionally. Used when authentication is off."""


def allow_while_active(is_active: Callable[[], bool]) -> AccessCheck:
    """Return an access check that passes while the agent's attempt is active."""

    def allowed() -> None:
        if not is_active():
            raise Unauthorized("the run key is unknown, or its attempt has ended")

    return allowed
