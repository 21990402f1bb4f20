"""Test mailbox notifications through the broker, with polling as a fallback."""

from dataclasses import dataclass, field
from datetime import timedelta

import pytest

from oah.adapters.system.ids import SystemIds
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import MailboxId
from oah.errors import InvalidRequest, PayloadTooLarge, RequestError, Unavailable
from oah.ports.store.messaging.mailboxes import MailboxHead, OutgoingMessage, SendReceipt
from oah.ports.telemetry import NullTelemetry
from oah.runtime.group_commit import GroupCommit
from oah.runtime.mailbox_watcher import MailboxWatcher
from oah.services.messaging.expiry import MailboxExpiry
from oah.services.messaging.mailboxes import MailboxService, MailRules
from tests.support.clock import ManualClock
from tests.support.harnesses.broker_driver import BrokerDriver
from tests.support.harnesses.mail_driver import SECOND, MailDriver
from tests.support.waiting import eventually

AT_ONCE = timedelta(milliseconds=1)


@dataclass
class RecordingReader:
    """A mailbox watcher and the notifications it produced."""

    watch: MailboxWatcher
    clock: ManualClock
    heads: list[MailboxHead] = field(default_factory=list)

    def __call__(self, mailbox_id: MailboxId, head: MailboxHead) -> None:
        self.heads.append(head)

    def poll_once(self) -> list[MailboxHead]:
        """Advance two seconds to force a poll."""
        self.clock.seconds += 2
        return self.take_notices()

    def take_notices(self) -> list[MailboxHead]:
        """Run one step and return new notifications."""
        before = len(self.heads)
        self.watch.step(AT_ONCE)
        return self.heads[before:]


class UnavailableBroker:
    """A broker that delivers no notifications."""

    def receive_mailbox_hints(self, *, timeout: timedelta) -> list[tuple[MailboxId, int]]:
        raise Unavailable("away")

    def publish_mailbox_hints(self, hints: object) -> None:
        """Drop the notification."""


@pytest.fixture
def alone(mail: MailDriver) -> RecordingReader:
    """Provide a watcher that receives no broker notifications."""
    clock = ManualClock()
    return RecordingReader(MailboxWatcher(mail.store.mailboxes, UnavailableBroker(), clock), clock)  # type: ignore[arg-type]


def quietly(reader: RecordingReader) -> list[MailboxHead]:
    before = len(reader.heads)
    reader.clock.seconds += 2
    with pytest.raises(Unavailable):
        reader.watch.step(AT_ONCE)
    return reader.heads[before:]


def test_polling_detects_message_within_two_seconds(mail: MailDriver, alone: RecordingReader) -> None:
    box = mail.box()
    unwatch = alone.watch.watch(box, alone)
    assert [head.last_seq for head in quietly(alone)] == [0]
    assert quietly(alone) == []
    mail.send("x")
    assert [head.last_seq for head in quietly(alone)] == [1]
    mail.lease(box, lease=SECOND)
    mail.pass_time(2 * SECOND)
    assert quietly(alone) == []
    mail.store.message_expiry.sweep_mailboxes()
    assert [head.turn for head in quietly(alone)] == [1]
    mail.store.mailboxes.delete_mailbox(DEFAULT_WORKSPACE, "team.reviews")
    assert [head.gone for head in quietly(alone)] == [True]
    assert quietly(alone) == []
    unwatch()
    unwatch()
    assert quietly(alone) == []


def test_mailbox_is_polled_at_expiry(mail: MailDriver, alone: RecordingReader) -> None:
    box = mail.box(ttl=SECOND)
    alone.watch.watch(box, alone)
    quietly(alone)
    mail.pass_time(2 * SECOND)
    alone.clock.seconds += 1
    with pytest.raises(Unavailable):
        alone.watch.step(AT_ONCE)
    assert alone.heads[-1].gone


def test_hints_of_another_process_come_at_once(mail: MailDriver, broker_driver: BrokerDriver) -> None:
    clock = ManualClock()
    reader = RecordingReader(MailboxWatcher(mail.store.mailboxes, broker_driver.broker, clock), clock)
    box, other = mail.box(), mail.box("other")
    reader.watch.watch(box, reader)
    reader.poll_once()  # Subscribe and poll once.
    service = MailboxService(
        mail.store, broker_driver.broker, SystemIds(), MailRules(), NullTelemetry(), batch_commits=GroupCommit
    )
    letters = [
        OutgoingMessage(workspace_id=DEFAULT_WORKSPACE, address=to, payload=b"x") for to in ("team.reviews", "other")
    ]
    assert all(isinstance(each, SendReceipt) for each in service.send(letters))
    eventually(lambda: reader.take_notices())
    assert [head.last_seq for head in reader.heads[1:]] == [1]
    [leased] = service.receive(box, "g", "h", limit=1)
    assert service.end_lease(box, leased.lease_id, ack=False)
    eventually(lambda: reader.take_notices())
    assert len(reader.heads) == 3
    assert service.delete_mailbox(DEFAULT_WORKSPACE, "team.reviews")
    eventually(lambda: reader.take_notices())
    assert reader.heads[-1].gone
    assert other


def test_local_send_notifies_readers_directly(mail: MailDriver, alone: RecordingReader) -> None:
    box = mail.box()
    deaf = UnavailableBroker()
    service = MailboxService(mail.store, deaf, SystemIds(), MailRules(), NullTelemetry(), watch=alone.watch)  # type: ignore[arg-type]
    alone.watch.watch(box, alone)
    service.send([OutgoingMessage(workspace_id=DEFAULT_WORKSPACE, address="team.reviews", payload=b"x")])
    assert [head.last_seq for head in alone.heads] == [1]
    mail.send("later", delay=SECOND)
    mail.pass_time(2 * SECOND)
    MailboxExpiry(mail.store.mailboxes, mail.store.message_expiry, alone, NullTelemetry()).measure()  # type: ignore[arg-type]
    assert mail.store.message_expiry.sweep_mailboxes().due == 1
    assert [head.last_seq for head in quietly(alone)] == [2]


def test_batch_messages_are_validated_individually(mail: MailDriver) -> None:
    mail.box()
    rules = MailRules(max_payload_bytes=10)
    service = MailboxService(mail.store, UnavailableBroker(), SystemIds(), rules, NullTelemetry())  # type: ignore[arg-type]

    def letter(payload: bytes = b"x", **more: object) -> OutgoingMessage:
        return OutgoingMessage(workspace_id=DEFAULT_WORKSPACE, address="team.reviews", payload=payload, **more)  # type: ignore[arg-type]

    letters = [
        letter(b"0123456789"),
        letter(b"0123456789a"),
        letter(headers=b"a" * 65_537),
        letter(ttl=timedelta(0)),
        letter(ttl=timedelta(days=31)),
        letter(delay=timedelta(days=31)),
        letter(key=""),
        letter(sender="s" * 257),
        letter(tags=tuple(str(n) for n in range(17))),
    ]
    answers = service.send(letters)
    assert isinstance(answers[0], SendReceipt)
    assert [type(each) for each in answers[1:3]] == [PayloadTooLarge] * 2
    assert all(isinstance(each, InvalidRequest) for each in answers[3:])
    assert [each.code for each in answers[3:6] if isinstance(each, RequestError)] == [
        "invalid_ttl", "invalid_ttl", "invalid_delay",
    ]  # fmt: skip


def test_private_addresses_are_random_and_public_are_named(mail: MailDriver) -> None:
    service = MailboxService(mail.store, UnavailableBroker(), SystemIds(), MailRules(), NullTelemetry())  # type: ignore[arg-type]
    private = {service.create(DEFAULT_WORKSPACE).mailbox.address for _ in range(20)}
    assert len(private) == 20
    assert all(each.startswith("m-") and len(each) == 2 + 32 for each in private)
    public = service.create(DEFAULT_WORKSPACE, address="a.b", public=True)
    assert (public.new, public.mailbox.ttl) == (True, timedelta(days=1))
    for wrong in (
        {"address": "a.b"},
        {"public": True},
        {"address": "a.urgent", "public": True},
        {"address": "A", "public": True},
        {"address": "m-x", "public": True},
        {"address": "ses_1", "public": True},
        {"ttl": timedelta(days=31)},
        {"ttl": timedelta(0)},
    ):
        with pytest.raises(InvalidRequest):
            service.create(DEFAULT_WORKSPACE, **wrong)  # type: ignore[arg-type]
    assert not service.delete_mailbox(DEFAULT_WORKSPACE, "none")
