"""Wake mailbox readers in the event loop when a mailbox changes.

Callbacks from `oah.runtime.mailbox_watcher` arrive on any thread and set one signal per reader, so waiting readers use
no threads. A signal carries no data: the reader must query the store.
"""

import asyncio
from collections.abc import Callable, Generator
from contextlib import contextmanager

from oah.core.model.ids import MailboxId
from oah.errors import LimitReached, Unavailable
from oah.ports.store.messaging.mailboxes import MailboxHead
from oah.ports.telemetry import Telemetry
from oah.runtime.mailbox_watcher import MailboxWatcher

MAX_READERS_PER_KEY = 1_000
MAX_READERS_PER_RUN = 32
"""Maximum number of concurrent readers that use one attempt's run key."""


class ReaderSignal:
    """Wake-up signal for one mailbox reader."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def notify(self) -> None:
        """Signal that the mailbox may have changed."""
        self._event.set()

    @property
    def is_set(self) -> bool:
        """Whether the signal has been set since it was last cleared."""
        return self._event.is_set()

    def clear(self) -> None:
        """Clear the signal. Call this before reading the store, so that no change is missed."""
        self._event.clear()

    async def wait(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds and return whether the signal was set."""
        try:
            await asyncio.wait_for(self._event.wait(), timeout)
        except TimeoutError:
            return False
        return True


class GroupPollState:
    """State shared by the long-polling requests of one queue group on one mailbox.

    The requests query the store one at a time. If one finds no message, the others that the same notification woke skip
    their query.
    """

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.empty_at_version = -1


class WatchedMailbox:
    """A mailbox with at least one reader.

    `version` increases with each notification. Readers at the same position and version can share a query.
    """

    def __init__(self) -> None:
        self.signals: set[ReaderSignal] = set()
        self.version = 0
        self.groups: dict[object, GroupPollState] = {}
        self.unwatch: Callable[[], None] = lambda: None

    def notify_all(self) -> None:
        """Increment the version and wake every reader."""
        self.version += 1
        for signal in self.signals:
            signal.notify()


class MailboxNotifier:
    """Registry of the process's mailbox readers. Only `close` may be called from outside the event loop."""

    def __init__(self, watch: MailboxWatcher, telemetry: Telemetry) -> None:
        self._watch = watch
        self._telemetry = telemetry
        self._mailboxes: dict[MailboxId, WatchedMailbox] = {}
        self._readers: dict[str, int] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self.closing = False
        telemetry.gauge("oah_mail_readers", 0)

    def attach(self, loop: asyncio.AbstractEventLoop) -> None:
        """Set the event loop that readers run in."""
        self._loop = loop

    def close(self) -> None:
        """Wake all readers so that they exit. Thread-safe and idempotent."""
        self.closing = True
        self._call_in_loop(self._notify_all)

    @contextmanager
    def register_reader(
        self, mailbox_id: MailboxId, by: str, *, limit: int
    ) -> Generator[tuple[WatchedMailbox, ReaderSignal]]:
        """Register a reader for the duration of the block. Raises the same errors as `check_capacity`."""
        self.check_capacity(by, limit=limit)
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

    def check_capacity(self, by: str, *, limit: int) -> None:
        """Check that the caller may open another reader.

        Raises:
            LimitReached: `too_many_readers` if the caller is at its limit.
            Unavailable: If the process is shutting down.
        """
        if self.closing:
            raise Unavailable("the API process is shutting down", hint="connect again")
        if self._readers.get(by, 0) >= limit:
            raise LimitReached(
                f"this key already has {limit} mailbox readers", code="too_many_readers", hint="close one of them first"
            )

    def _update_gauge(self) -> None:
        self._telemetry.gauge("oah_mail_readers", sum(self._readers.values()))

    def _on_change(self, mailbox_id: MailboxId, _: MailboxHead) -> None:
        """Forward a watcher notification from any thread to the event loop."""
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
            return  # The loop is closed, so no readers remain.
