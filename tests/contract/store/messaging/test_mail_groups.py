"""Test queue groups: each message is leased to one member and redelivered if the lease is lost."""

import base64
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from sqlalchemy import Connection, update

from oah.adapters.sql.messaging import queue_groups
from oah.adapters.sql.schema.messaging import messages
from oah.adapters.sql.store import open_store
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import MailboxId
from oah.core.model.messaging.message import Message, Priority
from oah.errors import NotFound
from oah.ports.store.maintenance.dead_letters import DeadLetterFilter, DeadLetterKind
from oah.ports.store.messaging.mailboxes import LeasedMessage
from tests.support.harnesses.mail_driver import MINUTE, SECOND, MailDriver


def seqs(leased: list[LeasedMessage]) -> list[int]:
    return [each.message.seq for each in leased]


def filled(mail: MailDriver, count: int, **more: object) -> MailboxId:
    box = mail.box(**more)  # type: ignore[arg-type]
    mail.store.message_sends.send_messages([mail.new(str(n)) for n in range(1, count + 1)])
    return box


def test_stored_messages_are_shared_by_the_members(mail: MailDriver) -> None:
    box = filled(mail, 7)
    shares = [mail.lease(box, holder=f"h{n}", limit=n) for n in (1, 2, 3)]
    assert [seqs(each) for each in shares] == [[1], [2, 3], [4, 5, 6]]
    assert seqs(mail.lease(box, holder="h4")) == [7]
    assert mail.lease(box, holder="h5") == []
    assert len({each.lease_id for share in shares for each in share}) == 6
    assert [each.attempt for share in shares for each in share] == [1] * 6


def test_ack_succeeds_once(mail: MailDriver) -> None:
    box = filled(mail, 2)
    first, second = mail.lease(box)
    assert mail.store.queue_groups.end_lease(box, first.lease_id, ack=True)
    assert not mail.store.queue_groups.end_lease(box, first.lease_id, ack=True)
    assert not mail.store.queue_groups.end_lease(box, first.lease_id, ack=False)
    assert not mail.store.queue_groups.end_lease(box, "no\0thing", ack=True)
    assert not mail.store.queue_groups.end_lease(MailboxId("none"), second.lease_id, ack=True)
    assert mail.texts(box) == ["2"]
    mail.pass_time(2 * MINUTE)
    assert not mail.store.queue_groups.end_lease(box, second.lease_id, ack=True), "its lease has ended"
    assert seqs(mail.lease(box)) == [2]


def test_untried_nack_does_not_count_as_attempt(mail: MailDriver) -> None:
    box = filled(mail, 1)
    for _ in range(5):
        [leased] = mail.lease(box, most_attempts=2)
        assert leased.attempt == 1
        turn = mail.store.mailboxes.get_changed_heads({box: None})[box].turn
        assert mail.store.queue_groups.end_lease(box, leased.lease_id, ack=False, untried=True)
        assert not mail.store.queue_groups.end_lease(box, leased.lease_id, ack=False, untried=True)
        assert mail.store.mailboxes.get_changed_heads({box: None})[box].turn == turn + 1
    [leased] = mail.lease(box, most_attempts=2)
    assert mail.store.queue_groups.end_lease(box, leased.lease_id, ack=True)


def test_two_groups_are_independent(mail: MailDriver) -> None:
    box = filled(mail, 3)
    lease_a, lease_b = mail.lease(box, "a"), mail.lease(box, "b", limit=1)
    assert (seqs(lease_a), seqs(lease_b)) == ([1, 2, 3], [1])
    for each in lease_a:
        assert mail.store.queue_groups.end_lease(box, each.lease_id, ack=True)
    assert mail.texts(box) == ["1", "2", "3"]
    assert mail.lease(box, "a") == []
    assert mail.store.queue_groups.end_lease(box, lease_b[0].lease_id, ack=True)
    assert mail.texts(box) == ["2", "3"]
    assert seqs(mail.lease(box, "b")) == [2, 3]
    assert seqs(mail.lease(box, "c")) == [2, 3]


def test_expired_lease_is_redelivered(mail: MailDriver) -> None:
    box = filled(mail, 2)
    [held, _] = mail.lease(box, holder="h1", lease=30 * SECOND)
    mail.pass_time(15 * SECOND)
    assert mail.lease(box, holder="h2") == []
    boxes = [box, mail.box("other")]
    assert mail.store.message_expiry.find_mailboxes_with_expired_leases(boxes) == set()
    mail.pass_time(16 * SECOND)
    assert mail.store.message_expiry.find_mailboxes_with_expired_leases(boxes) == {box}
    assert (
        mail.store.message_expiry.find_mailboxes_with_expired_leases(boxes[1:])
        == mail.store.message_expiry.find_mailboxes_with_expired_leases([])
        == set()
    )
    turn = mail.store.mailboxes.get_changed_heads({box: None})[box].turn
    swept = mail.store.message_expiry.sweep_mailboxes()
    assert (swept.freed, swept.dead, swept.changed) == (2, 0, ((box, 0),))
    assert mail.store.mailboxes.get_changed_heads({box: None})[box].turn == turn + 1
    assert mail.store.message_expiry.sweep_mailboxes().freed == 0
    assert mail.store.message_expiry.find_mailboxes_with_expired_leases(boxes) == set()
    again = mail.lease(box, holder="h2")
    assert [(each.message.seq, each.attempt) for each in again] == [(1, 2), (2, 2)]
    assert not mail.store.queue_groups.end_lease(box, held.lease_id, ack=True), (
        "a late ack of an old lease changes nothing"
    )
    assert mail.texts(box) == ["1", "2"]


def test_lease_expires_without_sweep(mail: MailDriver) -> None:
    box = filled(mail, 1)
    mail.lease(box, lease=SECOND)
    mail.pass_time(2 * SECOND)
    assert seqs(mail.lease(box, holder="h2")) == [1]


def test_released_holder_messages_are_redelivered(mail: MailDriver) -> None:
    box, other = filled(mail, 4), mail.box("other")
    mail.send("x", to="other")
    mail.lease(box, holder="h1", limit=2)
    mail.lease(other, holder="h1")
    mail.lease(box, holder="h2", limit=1)
    assert sorted(mail.store.queue_groups.release_holder("h1")) == sorted([(box, 4), (other, 1)])
    assert mail.store.queue_groups.release_holder("h1") == []
    assert seqs(mail.lease(box, holder="h3")) == [1, 2, 4]


def test_extending_leases_prevents_redelivery(mail: MailDriver) -> None:
    box = filled(mail, 2)
    mail.lease(box, holder="h1", lease=30 * SECOND)
    for _ in range(3):
        mail.pass_time(20 * SECOND)
        assert mail.store.queue_groups.extend_leases("h1", lease=30 * SECOND) == 2
    assert mail.store.queue_groups.extend_leases("h2", lease=MINUTE) == 0
    assert mail.lease(box, holder="h2") == []
    mail.pass_time(31 * SECOND)
    assert mail.store.queue_groups.extend_leases("h1", lease=MINUTE) == 0
    assert seqs(mail.lease(box, holder="h2")) == [1, 2]


def test_nack_redelivers_with_optional_delay(mail: MailDriver) -> None:
    box = filled(mail, 2)
    first, second = mail.lease(box)
    assert mail.store.queue_groups.end_lease(box, first.lease_id, ack=False)
    assert mail.store.queue_groups.end_lease(box, second.lease_id, ack=False, delay=MINUTE)
    [again] = mail.lease(box, holder="h2")
    assert (again.message.seq, again.attempt) == (1, 2)
    mail.pass_time(40 * SECOND)
    assert mail.store.message_expiry.sweep_mailboxes().freed == 0
    mail.pass_time(21 * SECOND)
    assert mail.store.message_expiry.sweep_mailboxes().changed == ((box, 0),)
    assert 2 in seqs(mail.lease(box, holder="h3"))


def test_redelivery_keeps_priority_order(mail: MailDriver) -> None:
    box = mail.box()
    for priority, text in ((0, "n1"), (2, "c1"), (0, "n2"), (1, "u1")):
        mail.send(text, priority=Priority(priority))
    [critical] = mail.lease(box, limit=1)
    assert critical.message.payload == b"c1"
    mail.send("c2", priority=Priority.CRITICAL)
    mail.store.queue_groups.end_lease(box, critical.lease_id, ack=False)
    assert [each.message.payload for each in mail.lease(box)] == [b"c1", b"c2", b"u1", b"n1", b"n2"]


def test_members_may_ask_for_some_priorities(mail: MailDriver) -> None:
    box = mail.box()
    mail.send("n")
    mail.send("u", priority=Priority.URGENT)
    assert [each.message.payload for each in mail.lease(box, priorities=[Priority.URGENT])] == [b"u"]
    assert [each.message.payload for each in mail.lease(box)] == [b"n"]


def test_deleted_and_expired_messages_are_not_leased(mail: MailDriver) -> None:
    box = filled(mail, 2)
    mail.send("short", ttl=30 * SECOND)
    leased = mail.lease(box, lease=20 * SECOND)
    assert mail.store.messages.delete_message(box, 1)
    assert not mail.store.queue_groups.end_lease(box, leased[0].lease_id, ack=True)
    mail.pass_time(31 * SECOND)
    assert seqs(mail.lease(box, holder="h2")) == [2]
    mail.store.message_expiry.sweep_mailboxes()
    assert mail.rows("group_leases") == 1


def test_attempts_are_counted_and_the_last_makes_a_dead_letter(mail: MailDriver) -> None:
    box = mail.box()
    sent = mail.send(b"a\0b", priority=Priority.URGENT, headers=b"A: 1\r\n", sender="me", tags=("t",), ttl=9 * MINUTE)
    mail.lease(box, most_attempts=3)
    mail.pass_time(2 * MINUTE)
    mail.lease(box, most_attempts=3)
    mail.store.queue_groups.release_holder("h1")
    [last] = mail.lease(box, most_attempts=3)
    assert last.attempt == 3
    assert mail.store.queue_groups.end_lease(box, last.lease_id, ack=False)
    assert mail.lease(box) == mail.ready(box) == []
    [found] = mail.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.MESSAGE)).items
    letter = mail.store.dead_letters.get_dead_letter(found.id, DEFAULT_WORKSPACE)
    assert (letter.subject, letter.code, letter.attempts) == (sent.message_id, "attempts_spent", 3)
    assert letter.payload_bytes == b"a\0b"
    about = dict(letter.payload)
    assert base64.b64decode(about["headers_base64"]) == b"A: 1\r\n"
    assert (about["mailbox"], about["group"], about["seq"], about["priority"]) == ("team.reviews", "g", 1, "urgent")
    assert (about["sender"], about["tags"], about["life_us"]) == ("me", ["t"], 540_000_000)


@pytest.mark.parametrize("how", ["sweep", "lease"])
def test_final_lease_expiry_creates_dead_letter(mail: MailDriver, how: str) -> None:
    box = filled(mail, 2)
    mail.lease(box, limit=1, most_attempts=1, lease=SECOND)
    mail.pass_time(2 * SECOND)
    if how == "sweep":
        assert mail.store.message_expiry.sweep_mailboxes().dead == 1
    else:
        assert seqs(mail.lease(box, limit=1, most_attempts=1)) == [2]
    assert mail.texts(box) == ["2"]
    assert len(mail.store.dead_letters.list_dead_letters(DeadLetterFilter()).items) == 1


def test_dead_letter_does_not_affect_other_groups(mail: MailDriver) -> None:
    box = filled(mail, 1)
    mail.lease(box, "b", limit=1)
    [bad] = mail.lease(box, "a", most_attempts=1)
    mail.store.queue_groups.end_lease(box, bad.lease_id, ack=False)
    assert mail.texts(box) == ["1"]
    assert mail.lease(box, "a") == []
    [letter] = mail.store.dead_letters.list_dead_letters(DeadLetterFilter()).items
    [done] = mail.store.dead_letters.redrive_chunk([letter.id], DEFAULT_WORKSPACE, by="ops")
    assert done.code is None
    assert [(each.message.seq, each.attempt) for each in mail.lease(box, "a")] == [(1, 1)]


def test_redrive_delivers_only_to_original_group(mail: MailDriver) -> None:
    box = filled(mail, 3)
    bad, *_ = mail.lease(box, "a", most_attempts=1, limit=1)
    for each in mail.lease(box, "b"):
        mail.store.queue_groups.end_lease(box, each.lease_id, ack=True)
    mail.store.queue_groups.end_lease(box, bad.lease_id, ack=False)
    assert mail.texts(box) == ["2", "3"]
    [letter] = mail.store.dead_letters.list_dead_letters(DeadLetterFilter()).items
    turn = mail.store.mailboxes.get_changed_heads({box: None})[box].turn
    [done] = mail.store.dead_letters.redrive_chunk([letter.id], DEFAULT_WORKSPACE, by="ops")
    assert done.code is None
    assert mail.store.mailboxes.get_changed_heads({box: None})[box].turn > turn
    again = mail.lease(box, "a", limit=1)
    assert [(each.message.id, each.message.seq, each.attempt) for each in again] == [
        (bad.message.id, bad.message.seq, 1)
    ]
    assert mail.lease(box, "b") == []
    [twice] = mail.store.dead_letters.redrive_chunk([letter.id], DEFAULT_WORKSPACE, by="ops")
    assert twice.code == "already_redriven"
    assert not mail.store.queue_groups.end_lease(box, bad.lease_id, ack=True)
    assert mail.store.queue_groups.end_lease(box, again[0].lease_id, ack=True)
    assert mail.texts(box) == ["2", "3"]


def test_redrive_requires_mailbox_with_same_address(mail: MailDriver) -> None:
    box = filled(mail, 1)
    [bad] = mail.lease(box, most_attempts=1)
    mail.store.queue_groups.end_lease(box, bad.lease_id, ack=False)
    [letter] = mail.store.dead_letters.list_dead_letters(DeadLetterFilter()).items
    mail.store.mailboxes.delete_mailbox(DEFAULT_WORKSPACE, "team.reviews")
    [refused] = mail.store.dead_letters.redrive_chunk([letter.id], DEFAULT_WORKSPACE, by="ops")
    assert refused.code == "not_redrivable"
    new = mail.box()
    mail.send("first")
    [done] = mail.store.dead_letters.redrive_chunk([letter.id], DEFAULT_WORKSPACE, by="ops")
    assert done.code is None
    assert [(each.id, each.seq) for each in mail.ready(new)][1] == (bad.message.id, 3)


def test_redrive_moves_message_out_of_deleted_mailbox(mail: MailDriver) -> None:
    box = filled(mail, 1)
    mail.lease(box, "b")
    [bad] = mail.lease(box, "a", most_attempts=1)
    mail.store.queue_groups.end_lease(box, bad.lease_id, ack=False)
    [letter] = mail.store.dead_letters.list_dead_letters(DeadLetterFilter()).items
    mail.store.mailboxes.delete_mailbox(DEFAULT_WORKSPACE, "team.reviews")
    new = mail.box()
    [done] = mail.store.dead_letters.redrive_chunk([letter.id], DEFAULT_WORKSPACE, by="ops")
    assert done.code is None
    mail.store.message_expiry.sweep_mailboxes()
    assert [each.id for each in mail.ready(new)] == [bad.message.id]


def test_redrive_resets_expired_ttl(mail: MailDriver) -> None:
    box = mail.box()
    mail.send("mortal", ttl=MINUTE)
    mail.lease(box, "b", lease=10 * MINUTE)
    [bad] = mail.lease(box, "a", most_attempts=1)
    mail.store.queue_groups.end_lease(box, bad.lease_id, ack=False)
    [letter] = mail.store.dead_letters.list_dead_letters(DeadLetterFilter()).items
    mail.pass_time(2 * MINUTE)
    [done] = mail.store.dead_letters.redrive_chunk([letter.id], DEFAULT_WORKSPACE, by="ops")
    assert done.code is None
    assert mail.store.message_expiry.sweep_mailboxes().messages == 0
    assert [each.message.id for each in mail.lease(box, "a")] == [bad.message.id]


def test_pruned_group_receives_unacked_messages_once(mail: MailDriver) -> None:
    box = filled(mail, 2)
    mail.lease(box, limit=1)
    mail.pass_time(timedelta(days=8))
    mail.store.message_expiry.sweep_mailboxes()
    assert mail.rows("group_cursors") == 0
    again = mail.lease(box)
    assert [(each.message.seq, each.attempt) for each in again] == [(1, 2), (2, 1)]
    for each in again:
        assert mail.store.queue_groups.end_lease(box, each.lease_id, ack=True)
    assert mail.texts(box) == []


def test_a_lease_names_its_mailbox(mail: MailDriver) -> None:
    box = filled(mail, 1)
    [leased] = mail.lease(box)
    assert mail.store.queue_groups.get_mailbox_for_lease(leased.lease_id).id == box
    for name in ("none", "a\0b"):
        with pytest.raises(NotFound):
            mail.store.queue_groups.get_mailbox_for_lease(name)
    mail.store.queue_groups.end_lease(box, leased.lease_id, ack=True)
    with pytest.raises(NotFound):
        mail.store.queue_groups.get_mailbox_for_lease(leased.lease_id)


def test_idle_group_is_pruned(mail: MailDriver) -> None:
    box = filled(mail, 1)
    [leased] = mail.lease(box, "a")
    mail.lease(box, "old")
    mail.store.queue_groups.release_holder("h1")
    mail.pass_time(timedelta(days=6))
    assert mail.lease(box, "a", holder="h2")
    mail.pass_time(timedelta(days=2))
    mail.store.message_expiry.sweep_mailboxes()
    [leased] = mail.lease(box, "a")
    assert mail.store.queue_groups.end_lease(box, leased.lease_id, ack=True)
    assert mail.texts(box) == []


def test_concurrent_members_lease_distinct_messages(mail: MailDriver) -> None:
    box = filled(mail, 120)
    stores = [open_store(mail.url) for _ in range(4)]

    def member(number: int) -> list[int]:
        store, received = stores[number], []
        while True:
            leased = store.queue_groups.lease_messages(
                box, "g", holder=f"h{number}", limit=7, lease=MINUTE, most_attempts=5
            )
            if not leased:
                return received
            for each in leased:
                received.append(each.message.seq)
                assert store.queue_groups.end_lease(box, each.lease_id, ack=True)

    with ThreadPoolExecutor(len(stores)) as pool:
        handed = Counter(seq for share in pool.map(member, range(len(stores))) for seq in share)
    assert handed == Counter(range(1, 121))
    assert mail.rows("messages") == mail.rows("group_leases") == 0
    for store in stores:
        store.close()


def test_lease_skips_concurrently_expired_message(mail: MailDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    box = mail.box()
    mail.send("mortal", ttl=MINUTE)
    mail.send("lasting")
    fetch = queue_groups.load_messages

    def late(connection: Connection, ids: Sequence[str]) -> dict[str, Message]:
        monkeypatch.setattr(queue_groups, "load_messages", fetch)
        connection.execute(update(messages).where(messages.c.seq == 1).values(expires_at=messages.c.sent_at))
        return fetch(connection, ids)

    monkeypatch.setattr(queue_groups, "load_messages", late)
    [leased] = mail.lease(box, limit=1)
    assert leased.message.payload == b"lasting"
    assert mail.store.message_expiry.sweep_mailboxes().messages == 1


def test_finished_message_stays_until_every_group_has_finished_it(mail: MailDriver) -> None:
    box = filled(mail, 3)
    finish = mail.store.queue_groups.finish_message
    for group in ("billing", "shipping"):
        mail.lease(box, group, limit=2)
    assert [finish(box, "billing", seq) for seq in (1, 1, 3, 9)] == [True, False, None, None]
    assert [finish(box, group, 1) for group in ("unknown", "shipping", "shipping")] == [None, True, None]
    assert finish(MailboxId("mbx_gone"), "billing", 2) is None


def test_each_group_has_its_own_dead_letter_of_a_message(mail: MailDriver) -> None:
    box, groups = filled(mail, 1), ("billing", "shipping")
    for [leased] in [mail.lease(box, group, most_attempts=1) for group in groups]:
        mail.store.queue_groups.end_lease(box, leased.lease_id, ack=False)
    letters = mail.store.dead_letters.list_dead_letters(DeadLetterFilter()).items
    results = mail.store.dead_letters.redrive_chunk([each.id for each in letters], None, by="test")
    assert [each.code for each in results] == [None, None]
    assert [seqs(mail.lease(box, group)) for group in groups] == [[1], [1]]
    mail.audit()


def test_batch_finishes_the_groups_own_messages_of_every_priority(mail: MailDriver) -> None:
    box = filled(mail, 3)
    mail.send("4", priority=Priority.URGENT)
    finish = mail.store.queue_groups.finish_messages
    mail.lease(box, "billing", limit=3)
    mail.lease(box, "shipping", limit=2)
    assert (finish(box, "billing", [1, 2, 3, 4, 9]), finish(box, "billing", [1])) == ({1, 2, 4}, set())
    assert mail.texts(box) == ["4", "1", "2", "3"]
    assert (finish(box, "shipping", [1, 2, 4]), mail.texts(box)) == ({1, 4}, ["2", "3"])
    mail.audit()


def test_only_the_first_waiting_message_of_a_departed_member_uses_an_attempt(mail: MailDriver) -> None:
    box = filled(mail, 4)
    mail.lease(box, holder="h1", limit=4)
    mail.store.queue_groups.release_holder("h1", waiting=[9, 3, 2, 4])
    assert [each.attempt for each in mail.lease(box, holder="h2", limit=4)] == [2, 1, 2, 1]


@pytest.mark.parametrize("is_swept", [False, True])
def test_a_lost_gateway_charges_only_a_members_first_message_and_never_its_last_attempt(mail, is_swept):
    box = filled(mail, 2)
    mail.lease(box, holder="push:first")
    mail.send("3", priority=Priority.CRITICAL)
    mail.lease(box, holder="push:first", lease=2 * MINUTE)
    seen = []
    for number in range(4):
        mail.pass_time(MINUTE + SECOND)
        if is_swept:
            mail.store.message_expiry.sweep_mailboxes()
        seen.append({each.message.seq: each.attempt for each in mail.lease(box, holder=f"push:{number}")})
    assert seen == [{3: attempt, 1: 2, 2: 1} for attempt in (1, 2, 3, 3)]
    mail.audit()


def test_batch_ends_at_a_message_that_has_used_enough_attempts(mail: MailDriver) -> None:
    box = filled(mail, 3)
    groups = mail.store.queue_groups
    options = {"holder": "h1", "limit": 3, "lease": MINUTE, "most_attempts": 5, "end_at_attempts": 1}
    assert seqs(groups.lease_messages(box, "g", **options)) == [1, 2, 3]
    groups.release_holder("h1", waiting=[2, 1, 3])
    assert seqs(groups.lease_messages(box, "g", **options)) == [1, 2]
