"""Watch mailboxes for their readers: hints are quick, and what a lost hint would have said is found two seconds later.

Between hints one thread is blocked. The look is one statement for all mailboxes, which answers with those alone that
are not as they were: a thousand that nobody sends to are a thousand probes of an index, and no row.

Who wants all of a mailbox watches first and reads second: what is committed after the read is told. A hint is a
mailbox with the number of its newest message, with ``AGAIN`` (something that was stored before can be read again), or
with ``GONE``.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import timedelta

from oah.core.model.ids import MailboxId
from oah.errors import Unavailable
from oah.ports.broker import BrokerNotifications
from oah.ports.clock import Clock
from oah.ports.mailboxes import HINT_GONE, HINT_REDELIVERABLE, MailboxHead, MailboxHint, MailboxStore

POLL_INTERVAL = timedelta(seconds=2)
MIN_POLL_INTERVAL = timedelta(milliseconds=50)
"""A mailbox that is about to go is looked at when it goes, not more often than so."""

MailboxCallback = Callable[[MailboxId, MailboxHead], None]


@dataclass(slots=True)
class _Reader:
    """Who is told, and what it knows; None: nothing, so that it is told by the next look."""

    call: MailboxCallback
    knows: MailboxHead | None


@dataclass(slots=True)
class _WatchedMailbox:
    """A mailbox and who reads it. ``head``: what the store said last; None: it is to be asked for all of it."""

    readers: dict[int, _Reader] = field(default_factory=dict)
    head: MailboxHead | None = None
    ends_at: float | None = None
    """When it expires, by our clock; if it has not by the database's, it is asked for again."""


class MailboxWatcher:
    """Of one process; thread safe. The calls come from whatever thread there is and must be quick."""

    def __init__(
        self, store: MailboxStore, signals: BrokerNotifications, clock: Clock, *, look_every: timedelta = POLL_INTERVAL
    ) -> None:
        self._store = store
        self._notifications = signals
        self._clock = clock
        self._poll_interval = look_every
        self._lock = threading.Lock()
        self._watched: dict[MailboxId, _WatchedMailbox] = {}
        self._next_reader_id = 0
        self._next_poll_at = 0.0

    def watch(
        self, mailbox_id: MailboxId, call: MailboxCallback, *, seen: MailboxHead | None = None
    ) -> Callable[[], None]:
        """Be told of the mailbox until what is returned is called. Some calls tell nothing new; the last one that
        comes says ``gone``. ``seen``: what the reader has found it to be before this call, and reads after it: a
        mailbox that has stayed so needs no second read."""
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
        """Wait for hints of other processes, at most so long; look at all watched mailboxes when it is time. For one
        thread, again and again. Raises Unavailable after having done what could be done."""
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
        """What this process has done itself, or heard of."""
        for mailbox_id, number in hints:
            calls: list[tuple[MailboxCallback, MailboxHead]] = []
            with self._lock:
                watched = self._watched.get(mailbox_id)
                for reader in watched.readers.values() if watched is not None else ():
                    head = _apply_hint(reader.knows, number)
                    if head is not None:
                        reader.knows = head if reader.knows is not None or head.gone else None
                        calls.append((reader.call, head))
            for call, head in calls:
                call(mailbox_id, head)

    def poll(self) -> None:
        """Ask the store for what is not as it was, in one statement for all of them. Raises Unavailable."""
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
                if _has_changed(reader.knows, head):
                    calls.append(reader.call)
                reader.knows = _merge_heads(reader.knows, head)
        for call in calls:
            call(mailbox_id, head)


def _apply_hint(known: MailboxHead | None, number: int) -> MailboxHead | None:
    """What a hint makes of it; None: nothing new."""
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
    """A hint may have been quicker than the look."""
    if known is None or (not known.gone and (head.gone or known.last_seq <= head.last_seq)):
        return head
    return MailboxHead(known.last_seq, gone=known.gone, expires_in=head.expires_in, turn=head.turn)


def _has_changed(known: MailboxHead | None, head: MailboxHead) -> bool:
    if known is None or known.gone:
        return known is None  # what is gone does not come back
    return head.gone or head.last_seq > known.last_seq or head.turn != known.turn
