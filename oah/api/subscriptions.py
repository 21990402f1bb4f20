"""Readers of mailboxes: streams that get all of one, and receives that wait for the next message of a group.

A stream owns its watermarks: per priority the number up to which it has sent everything. It asks the store for what is
beyond them, sends that, and sleeps until its bell rings; so a message is never sent twice and none is left out, however
often the bell rings or does not. What it holds of a slow client's is one small batch, looked up anew when it has grown
old or when something happened meanwhile: what has expired or was deleted is not sent, what is more urgent comes first.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta

from starlette.concurrency import run_in_threadpool

from oah.api.bells import GroupPollState, MailboxNotifier, ReaderSignal, WatchedMailbox
from oah.api.mail_render import encode_sse_frame, message_frame
from oah.core.model.ids import MailboxId
from oah.core.model.mailbox import Mailbox
from oah.core.model.message import Message, Priority
from oah.errors import NotFound, RequestError, Unauthorized, Unavailable
from oah.ports.clock import Clock
from oah.ports.mailboxes import LeasedMessage, Watermarks
from oah.services.post import MailboxService

BATCH_SIZE = 32
BATCH_BYTES = 1_048_576
STALE_SECONDS = 1.0
"""Seconds after which what was read is asked for again instead of being sent."""
STALE_AFTER_CHANGE_SECONDS = 0.05
"""The same once something has happened meanwhile: not at once, or a busy mailbox would be read for each message."""
ACCESS_CHECK_SECONDS = 5.0
"""Seconds that a permission to read is believed: a key may be revoked, an agent's ends with its attempt."""
SUBSCRIPTION_POLL_SECONDS = 60.0
"""Seconds after which a stream reads the store without having heard of anything."""
RECEIVE_POLL_SECONDS = 5.0
"""Seconds after which a receive looks without having heard of anything."""

AccessCheck = Callable[[], None]
"""Raises Unauthorized when the caller may not read any more."""
SharedReadKey = tuple[MailboxId, int, tuple[tuple[Priority, int], ...], tuple[Priority, ...]]


@dataclass(frozen=True, slots=True, kw_only=True)
class MailboxReadOptions:
    """Who reads what, and from where on."""

    mailbox: Mailbox
    by: str
    most: int
    """Readers that the caller may have at once."""
    had: Watermarks
    priorities: tuple[Priority, ...]
    keep_alive: timedelta
    allowed: AccessCheck


class MailboxSubscriptions:
    """All streams of the process. In the event loop only."""

    def __init__(self, post: MailboxService, clock: Clock, notifier: MailboxNotifier) -> None:
        self._mailboxes = post
        self.clock = clock
        self.notifier = notifier
        self._reads: dict[SharedReadKey, asyncio.Task[list[Message]]] = {}

    def open(self, options: MailboxReadOptions) -> AsyncIterator[bytes]:
        """The bytes of one stream, which ends when its mailbox does."""
        return _Stream(self, options).frames()

    async def read(
        self, mailbox_id: MailboxId, turn: int, had: Watermarks, priorities: tuple[Priority, ...]
    ) -> list[Message]:
        """What comes next; readers that stand at the same place and have heard the same share one look. Raises
        NotFound when the mailbox is gone, Unavailable."""
        key = (mailbox_id, turn, tuple(sorted(had.had.items())), priorities)
        task = self._reads.get(key)
        if task is None:
            task = asyncio.create_task(run_in_threadpool(self._read_batch, mailbox_id, had, priorities))
            self._reads[key] = task
            task.add_done_callback(lambda done: self._on_read_done(key, done))
        return await asyncio.shield(task)

    def _on_read_done(self, key: SharedReadKey, done: asyncio.Task[list[Message]]) -> None:
        self._reads.pop(key, None)
        if not done.cancelled():
            done.exception()  # seen, also where every reader has left meanwhile

    def _read_batch(self, mailbox_id: MailboxId, had: Watermarks, priorities: Sequence[Priority]) -> list[Message]:
        return self._mailboxes.read_messages(
            mailbox_id, had, limit=BATCH_SIZE, priorities=priorities, most_bytes=BATCH_BYTES
        )


class _Stream:
    """One client's."""

    def __init__(self, subscriptions: MailboxSubscriptions, options: MailboxReadOptions) -> None:
        self._subscriptions = subscriptions
        self._options = options
        self._id = options.mailbox.id
        self._watermarks = options.had
        self._keep_alive_seconds = options.keep_alive.total_seconds()
        self._access_checked_at = self._last_sent_at = subscriptions.clock.monotonic()

    async def frames(self) -> AsyncIterator[bytes]:
        """Everything until the mailbox's end, the client's or ours."""
        yield b"retry: 1000\n: connected\n\n"
        options, notifier = self._options, self._subscriptions.notifier
        try:
            with notifier.register_reader(self._id, options.by, most=options.most) as (watched, signal):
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
        except (Unavailable, RequestError):
            return  # the client comes back with its Last-Event-ID, and is then told why

    async def _idle(self, signal: ReaderSignal) -> AsyncIterator[bytes]:
        """Comments until the bell rings, or it is time to look without having heard anything."""
        now = self._subscriptions.clock.monotonic
        until = now() + SUBSCRIPTION_POLL_SECONDS
        while not await signal.wait(max(0.0, min(self._last_sent_at + self._keep_alive_seconds, until) - now())):
            if now() >= until:
                return
            await self._check_access()
            self._last_sent_at = now()
            yield b": keep-alive\n\n"

    async def _stream_batch(self, box: WatchedMailbox, signal: ReaderSignal) -> AsyncIterator[bytes]:
        """One batch, as far as nothing happens meanwhile."""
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
        """Whether the caller may still read. Raises Unauthorized."""
        now = self._subscriptions.clock.monotonic()
        if now - self._access_checked_at >= ACCESS_CHECK_SECONDS:
            await run_in_threadpool(self._options.allowed)
            self._access_checked_at = now


class LongPollReceive:
    """One receive that waits for a message of a group."""

    def __init__(self, notifier: MailboxNotifier, clock: Clock, options: MailboxReadOptions, group: str) -> None:
        self._notifier = notifier
        self._clock = clock
        self._options = options
        self._group = group

    async def wait_for_messages(
        self, take: Callable[[], list[LeasedMessage]], *, wait: timedelta, hung_up: Callable[[], Awaitable[object]]
    ) -> list[LeasedMessage]:
        """What ``take`` gives as soon as it gives something, at the latest after ``wait``. ``hung_up`` returns when
        the caller has: nothing is taken for it then. Raises what ``take`` raises, Unauthorized."""
        options, notifier = self._options, self._notifier
        end = self._clock.monotonic() + wait.total_seconds()
        with notifier.register_reader(options.mailbox.id, options.by, most=options.most) as (watched, signal):
            group_state = watched.groups.setdefault((self._group, options.priorities), GroupPollState())
            disconnected = asyncio.ensure_future(hung_up())
            disconnected.add_done_callback(lambda _: signal.notify())
            try:
                notified = False
                while True:
                    signal.clear()
                    taken = await self._poll(take, watched, group_state, disconnected, believe=notified)
                    remaining = end - self._clock.monotonic()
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
        believe: bool,
    ) -> list[LeasedMessage]:
        """``believe``: what another one of the group has just found out need not be found out again."""
        async with share.lock:
            version = box.version
            if gone.done() or (believe and share.empty_at_version == version):
                return []
            if self._options.allowed is not allow_always:
                await run_in_threadpool(self._options.allowed)
            taken = await run_in_threadpool(take)
            if not taken:
                share.empty_at_version = version
            return taken


def allow_always() -> None:
    """Where no keys are asked for, everybody may read until it hangs up."""


def allow_while_active(still: Callable[[], bool]) -> AccessCheck:
    """An agent may read as long as its attempt lasts."""

    def allowed() -> None:
        if not still():
            raise Unauthorized("the key of the run is unknown, or its attempt is over")

    return allowed
