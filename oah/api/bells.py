"""Who is to look when something happens in a mailbox: every reader has a bell, and nobody waits in a thread.

The watch (``runtime/mail_watch.py``) calls from whatever thread it has; here it becomes the ringing of bells in the
event loop. A bell says that something may be new, never what: who hears it reads the store.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from oah.core.model.ids import MailboxId
from oah.errors import LimitReached, Unavailable
from oah.ports.mailboxes import MailboxHead
from oah.ports.telemetry import Telemetry
from oah.runtime.mail_watch import MailboxWatcher

MAX_READERS = 5_000
"""Streams and waiting receives of one process."""
MAX_READERS_PER_KEY = 1_000
"""Of one key."""
MAX_READERS_PER_RUN = 32
"""Of the agent of one attempt."""


class ReaderSignal:
    """One reader's."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def notify(self) -> None:
        """Something may be new."""
        self._event.set()

    @property
    def is_set(self) -> bool:
        """Whether it rang since ``hush``."""
        return self._event.is_set()

    def clear(self) -> None:
        """Before the store is read: what happens from now on rings again."""
        self._event.clear()

    async def wait(self, timeout: float) -> bool:
        """Whether it rings within ``timeout`` seconds."""
        try:
            await asyncio.wait_for(self._event.wait(), timeout)
        except TimeoutError:
            return False
        return True


class GroupPollState:
    """The receives of one group that wait for one mailbox. They look one after the other, and when one has found
    nothing since it rang last, the others need not look."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.empty_at_version = -1


class WatchedMailbox:
    """One mailbox that somebody reads. ``turn`` grows with every ringing: two readers that stand at the same place and
    have heard the same may share what one of them read."""

    def __init__(self) -> None:
        self.signals: set[ReaderSignal] = set()
        self.version = 0
        self.groups: dict[object, GroupPollState] = {}
        self.unwatch: Callable[[], None] = lambda: None

    def notify_all(self) -> None:
        """All of its bells."""
        self.version += 1
        for signal in self.signals:
            signal.notify()


class MailboxNotifier:
    """All of the process. Everything but ``close`` happens in the event loop given to ``attach``."""

    def __init__(self, watch: MailboxWatcher, telemetry: Telemetry) -> None:
        self._watch = watch
        self._telemetry = telemetry
        self._mailboxes: dict[MailboxId, WatchedMailbox] = {}
        self._readers: dict[str, int] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self.closing = False

    def attach(self, loop: asyncio.AbstractEventLoop) -> None:
        """The loop that readers live in."""
        self._loop = loop

    def close(self) -> None:
        """The process goes away: every reader looks, and ends. From any thread, repeatable."""
        self.closing = True
        self._call_in_loop(self._notify_all)

    @contextmanager
    def register_reader(
        self, mailbox_id: MailboxId, by: str, *, most: int
    ) -> Iterator[tuple[WatchedMailbox, ReaderSignal]]:
        """A bell for as long as the block lasts. Raises LimitReached ``too_many_readers``, Unavailable."""
        self.check_capacity(by, most=most)
        self._readers[by] = self._readers.get(by, 0) + 1
        signal = ReaderSignal()
        watched = self._mailboxes.get(mailbox_id)
        if watched is None:
            watched = self._mailboxes[mailbox_id] = WatchedMailbox()
            watched.unwatch = self._watch.watch(mailbox_id, self._on_change)
        watched.signals.add(signal)
        self._update_gauge()
        try:
            yield watched, signal
        finally:
            watched.signals.discard(signal)
            if not watched.signals and self._mailboxes.get(mailbox_id) is watched:
                del self._mailboxes[mailbox_id]
                watched.unwatch()
            self._readers[by] -= 1
            if not self._readers[by]:
                del self._readers[by]
            self._update_gauge()

    def check_capacity(self, by: str, *, most: int) -> None:
        """Whether one more may read. Raises as ``reader``."""
        if self.closing:
            raise Unavailable("this process goes away", hint="connect again")
        if sum(self._readers.values()) >= MAX_READERS:
            raise Unavailable("too many readers wait at this process", code="too_many_readers")
        if self._readers.get(by, 0) >= most:
            raise LimitReached(
                f"{most} readers of this key wait already", code="too_many_readers", hint="end some of them first"
            )

    def _update_gauge(self) -> None:
        self._telemetry.gauge("oah_mail_readers", sum(self._readers.values()))

    def _on_change(self, mailbox_id: MailboxId, _: MailboxHead) -> None:
        """From the watch, in any thread."""
        self._call_in_loop(self._notify, mailbox_id)

    def _notify(self, mailbox_id: MailboxId) -> None:
        watched = self._mailboxes.get(mailbox_id)
        if watched is not None:
            watched.notify_all()

    def _notify_all(self) -> None:
        for watched in self._mailboxes.values():
            watched.notify_all()

    def _call_in_loop(self, function: Callable[..., None], *args: object) -> None:
        loop = self._loop
        if loop is None:
            return
        try:
            loop.call_soon_threadsafe(function, *args)
        except RuntimeError:
            return  # the loop has ended, and its readers with it
