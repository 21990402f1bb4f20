"""Notify local readers of mailbox changes.

One thread blocks on Redis hints and polls SQL every two seconds in case a hint was lost. The poll is one statement with
an index probe per mailbox, and returns only changed mailboxes. A hint carries the latest sequence number,
`HINT_REDELIVERABLE` or `HINT_GONE`.

To miss no messages, call `watch` before reading. Anything committed after the read then triggers a callback.
"""

import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import timedelta

from oah.core.model.ids import MailboxId
from oah.errors import Unavailable
from oah.ports.broker.protocol import BrokerNotifications
from oah.ports.clock import Clock
from oah.ports.store.messaging.mailboxes import HINT_GONE, HINT_REDELIVERABLE, MailboxHead, MailboxHint, MailboxStore

POLL_INTERVAL = timedelta(seconds=2)
MIN_POLL_INTERVAL = timedelta(milliseconds=50)
"""Minimum delay before the extra poll that is scheduled for a mailbox's expiry."""

type MailboxCallback = Callable[[MailboxId, MailboxHead], None]


@dataclass(slots=True)
class _Reader:
    """A reader's callback and last known head. If the head is None, the next poll notifies the reader."""

    call: MailboxCallback
    known_head: MailboxHead | None


@dataclass(slots=True)
class _WatchedMailbox:
    """A watched mailbox and its readers. `head` is the last polled state, or None to force a refresh."""

    readers: dict[int, _Reader] = field(default_factory=dict)
    head: MailboxHead | None = None
    ends_at: float | None = None
    """Expiry time on the local monotonic clock. The mailbox is polled again if the database has not expired it yet."""


class MailboxWatcher:
    """Thread-safe mailbox watcher, one per process. Callbacks may run in any thread and must be quick."""

    def __init__(
        self,
        store: MailboxStore,
        signals: BrokerNotifications,
        clock: Clock,
        *,
        poll_interval: timedelta = POLL_INTERVAL,
    ) -> None:
        self._store = store
        self._notifications = signals
        self._clock = clock
        self._poll_interval = poll_interval
        self._lock = threading.Lock()
        self._watched: dict[MailboxId, _WatchedMailbox] = {}
        self._next_reader_id = 0
        self._next_poll_at = 0.0

    def watch(
        self, mailbox_id: MailboxId, call: MailboxCallback, *, seen: MailboxHead | None = None
    ) -> Callable[[], None]:
        """Subscribe to a mailbox's changes, and return a function that unsubscribes.

        Callbacks may be spurious, and none follows one that reports `gone`. `seen` is a head fetched before this call.
        Passing it saves a second read if the mailbox has not changed; the caller must still read once after
        subscribing.
        """
        with self._lock:
            reader_id, self._next_reader_id = self._next_reader_id, self._next_reader_id + 1
            watched = self._watched.setdefault(mailbox_id, _WatchedMailbox())
            watched.readers[reader_id] = _Reader(call, seen)
            if seen is None or (watched.head is not None and watched.head.gone):
                watched.head = None

        def unwatch() -> None:
            with self._lock:
                found = self._watched.get(mailbox_id)
                if found is not None and found.readers.pop(reader_id, None) is not None and not found.readers:
                    del self._watched[mailbox_id]

        return unwatch

    def step(self, timeout: timedelta) -> None:
        """Wait up to `timeout` for hints, then poll SQL if a poll is due.

        Call repeatedly from one thread. If Redis is unavailable, the poll still runs before Unavailable is raised.
        """
        until_poll = timedelta(seconds=max(0.0, self._next_poll_at - self._clock.monotonic()))
        failure: Unavailable | None = None
        try:
            self.apply_hints(self._notifications.receive_mailbox_hints(timeout=min(timeout, until_poll)))
        except Unavailable as error:
            failure = error
        if self._clock.monotonic() >= self._next_poll_at:
            self._next_poll_at = self._clock.monotonic() + self._poll_interval.total_seconds()
            self.poll()
        if failure is not None:
            raise failure

    def apply_hints(self, hints: Iterable[MailboxHint]) -> None:
        """Notify readers of hints from this or another process."""
        for mailbox_id, number in hints:
            calls: list[tuple[MailboxCallback, MailboxHead]] = []
            with self._lock:
                watched = self._watched.get(mailbox_id)
                for reader in watched.readers.values() if watched is not None else ():
                    head = _apply_hint(reader.known_head, number)
                    if head is not None:
                        reader.known_head = head if reader.known_head is not None or head.gone else None
                        calls.append((reader.call, head))
            for call, head in calls:
                call(mailbox_id, head)

    def poll(self) -> None:
        """Query all watched mailboxes in one statement and notify readers of changes. Raises Unavailable."""
        now = self._clock.monotonic()
        with self._lock:
            known = {
                mailbox_id: watched.head if watched.ends_at is None or watched.ends_at > now else None
                for mailbox_id, watched in self._watched.items()
                if watched.head is None or not watched.head.gone
            }
        if known:
            for mailbox_id, head in self._store.get_changed_heads(known).items():
                self._notify_readers(mailbox_id, head)
        with self._lock:
            expiry_times = [watched.ends_at for watched in self._watched.values() if watched.ends_at is not None]
        if expiry_times:
            self._next_poll_at = min(
                self._next_poll_at, max(min(expiry_times), self._clock.monotonic() + MIN_POLL_INTERVAL.total_seconds())
            )

    def _notify_readers(self, mailbox_id: MailboxId, head: MailboxHead) -> None:
        calls: list[MailboxCallback] = []
        with self._lock:
            watched = self._watched.get(mailbox_id)
            if watched is None:
                return
            watched.head, watched.ends_at = head, None
            if head.expires_in is not None and not head.gone:
                watched.ends_at = self._clock.monotonic() + head.expires_in.total_seconds()
            for reader in watched.readers.values():
                if _has_changed(reader.known_head, head):
                    calls.append(reader.call)
                reader.known_head = _merge_heads(reader.known_head, head)
        for call in calls:
            call(mailbox_id, head)


def _apply_hint(known: MailboxHead | None, number: int) -> MailboxHead | None:
    """Return the head after applying a hint, or None if the hint adds nothing."""
    last = 0 if known is None else known.last_seq
    turn = 0 if known is None else known.turn
    if known is not None and known.gone:
        return None
    if number == HINT_GONE:
        return MailboxHead(last, gone=True, turn=turn)
    if number == HINT_REDELIVERABLE:
        return MailboxHead(last, gone=False, turn=turn)
    return MailboxHead(number, gone=False, turn=turn) if number > last else None


def _merge_heads(known: MailboxHead | None, head: MailboxHead) -> MailboxHead:
    """Merge a polled head with the known one, which a hint may have advanced further."""
    if known is None or (not known.gone and (head.gone or known.last_seq <= head.last_seq)):
        return head
    return MailboxHead(known.last_seq, gone=known.gone, expires_in=head.expires_in, turn=head.turn)


def _has_changed(known: MailboxHead | None, head: MailboxHead) -> bool:
    if known is None or known.gone:
        return known is None  # a removed mailbox never reappears
    return head.gone or head.last_seq > known.last_seq or head.turn != known.turn
