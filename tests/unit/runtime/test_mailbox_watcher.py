"""Tests for mailbox polling and change notifications."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta

from oah.core.model.ids import MailboxId
from oah.ports.store.messaging.mailboxes import HINT_GONE, HINT_REDELIVERABLE, MailboxHead
from oah.runtime.mailbox_watcher import MailboxWatcher
from tests.support.clock import ManualClock

A, B = MailboxId("mbx_a"), MailboxId("mbx_b")


@dataclass
class FakeMailboxBackend:
    """Fake store and broker that record queries and reader notifications. The broker sends no hints."""

    heads_: dict[MailboxId, MailboxHead] = field(
        default_factory=lambda: {A: MailboxHead(3, gone=False), B: MailboxHead(0, gone=False)}
    )
    queries: list[dict[MailboxId, MailboxHead | None]] = field(default_factory=list)
    notifications: list[tuple[str, MailboxHead]] = field(default_factory=list)

    def get_changed_heads(self, known: Mapping[MailboxId, MailboxHead | None]) -> dict[MailboxId, MailboxHead]:
        self.queries.append(dict(known))
        found = {name: self.heads_.get(name, MailboxHead(0, gone=True)) for name in known}
        return {name: head for name, head in found.items() if head != known[name] or head.gone}

    def receive_mailbox_hints(self, *, timeout: timedelta) -> list[tuple[MailboxId, int]]:
        self.waited = timeout
        return []

    def reader(self, name: str):  # type: ignore[no-untyped-def]
        return lambda _box, head: self.notifications.append((name, head))


class WatchHarness:
    def __init__(self) -> None:
        self.boxes, self.clock = FakeMailboxBackend(), ManualClock()
        self.watch = MailboxWatcher(self.boxes, self.boxes, self.clock)  # type: ignore[arg-type]

    def poll_once(self) -> list[tuple[str, MailboxHead]]:
        """Advance two seconds, poll and return the new notifications."""
        before = len(self.boxes.notifications)
        self.clock.seconds += 2
        self.watch.step(timedelta(seconds=10))
        return self.boxes.notifications[before:]


def test_up_to_date_reader_is_notified_only_of_changes() -> None:
    it = WatchHarness()
    it.watch.watch(A, it.boxes.reader("saw"), seen=MailboxHead(3, gone=False))
    it.watch.watch(B, it.boxes.reader("blind"))
    assert it.poll_once() == [("blind", MailboxHead(0, gone=False))]
    assert it.boxes.queries == [{A: None, B: None}]
    assert it.poll_once() == []
    it.boxes.heads_[A] = MailboxHead(4, gone=False)
    assert it.poll_once() == [("saw", MailboxHead(4, gone=False))]
    it.boxes.heads_[A] = MailboxHead(4, gone=False, turn=1)
    assert it.poll_once() == [("saw", MailboxHead(4, gone=False, turn=1))]
    assert it.boxes.queries[-1] == {A: MailboxHead(4, gone=False), B: MailboxHead(0, gone=False)}


def test_change_before_watch_starts_is_reported() -> None:
    it = WatchHarness()
    it.watch.watch(A, it.boxes.reader("saw"), seen=MailboxHead(2, gone=False))
    assert it.poll_once() == [("saw", MailboxHead(3, gone=False))]
    it.watch.watch(B, it.boxes.reader("late"), seen=MailboxHead(0, gone=False))
    del it.boxes.heads_[B]
    assert it.poll_once() == [("late", MailboxHead(0, gone=True))]


def test_new_reader_does_not_notify_existing_readers() -> None:
    it = WatchHarness()
    it.watch.watch(A, it.boxes.reader("first"))
    it.poll_once()
    it.watch.watch(A, it.boxes.reader("second"))
    it.watch.watch(A, it.boxes.reader("third"), seen=MailboxHead(3, gone=False))
    assert it.poll_once() == [("second", MailboxHead(3, gone=False))]
    assert it.poll_once() == []


def test_poll_does_not_repeat_hint_notification() -> None:
    it = WatchHarness()
    it.watch.watch(A, it.boxes.reader("r"), seen=MailboxHead(3, gone=False))
    it.poll_once()
    it.watch.apply_hints([(A, 5), (A, 4), (A, HINT_REDELIVERABLE)])
    assert [head.last_seq for _, head in it.boxes.notifications] == [5, 5]
    it.boxes.heads_[A] = MailboxHead(4, gone=False)
    assert it.poll_once() == []
    it.watch.apply_hints([(A, HINT_GONE), (A, HINT_GONE), (A, 6)])
    assert [head.gone for _, head in it.boxes.notifications] == [False, False, True]
    assert it.poll_once() == []
    del it.boxes.heads_[A]
    assert it.poll_once() == it.poll_once() == []
    queries = len(it.boxes.queries)
    assert it.poll_once() == []
    assert len(it.boxes.queries) == queries


def test_new_reader_of_deleted_mailbox_is_notified() -> None:
    it = WatchHarness()
    it.watch.watch(A, it.boxes.reader("first"), seen=MailboxHead(3, gone=False))
    del it.boxes.heads_[A]
    it.poll_once()
    it.watch.watch(A, it.boxes.reader("second"), seen=MailboxHead(3, gone=False))
    assert it.poll_once() == [("second", MailboxHead(0, gone=True))]


def test_delayed_expiry_is_rechecked_without_notification() -> None:
    """The database clock may lag the local clock."""
    it = WatchHarness()
    it.boxes.heads_[A] = MailboxHead(3, gone=False, expires_in=timedelta(seconds=30))
    it.watch.watch(A, it.boxes.reader("r"), seen=MailboxHead(3, gone=False))
    it.poll_once()
    it.clock.seconds += 30
    it.boxes.heads_[A] = MailboxHead(3, gone=False, expires_in=timedelta(seconds=1))
    assert it.poll_once() == []
    assert it.boxes.queries[-1] == {A: None}
    it.watch.step(timedelta(seconds=10))
    assert it.boxes.waited == timedelta(seconds=1)
    it.clock.seconds += 1
    it.boxes.heads_[A] = MailboxHead(3, gone=True)
    it.watch.step(timedelta(seconds=10))
    assert it.boxes.notifications == [("r", MailboxHead(3, gone=True))]
