"""Test message delivery to agents on every database."""

from datetime import timedelta

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import MessageId, SessionId
from oah.core.model.messaging.message import MessageMode, MessageState, Priority, Sender
from oah.core.model.runs.run import RunKind, RunStatus
from oah.core.policy.messaging.wake import WakeRules
from oah.errors import Conflict, InvalidRequest, LimitReached
from oah.ports.store.fleet.commands import InputDelivery
from oah.ports.store.maintenance.dead_letters import DeadLetterFilter, DeadLetterKind
from oah.ports.store.messaging.mailboxes import NewMessage
from oah.ports.store.webhooks import NewWebhook
from oah.settings import MailSettings
from tests.support.harnesses.agent_mail import AgentMail
from tests.support.harnesses.store_driver import StoreDriver
from tests.support.waiting import eventually


@pytest.fixture
def mail(store_driver: StoreDriver) -> AgentMail:
    return AgentMail(store_driver, store_driver.session("ses_1"))


def test_lazy_session_gets_messages_before_next_prompt(mail: AgentMail) -> None:
    first, second = mail.send("one", "two")
    assert (first.seq, second.seq, first.wake, second.wake) == (1, 2, None, None)
    assert mail.nothing_to_start()
    mail.store_driver.submit(mail.session)
    run, fence = mail.start()
    assert run.kind is RunKind.PROMPT
    one = mail.taken(fence)
    assert (one.payload, one.attempts, one.redelivered, one.state) == (b"one", 1, False, MessageState.QUEUED)
    assert mail.store.agent_messages.get_message_cursors(mail.session).received == 0
    assert mail.done(fence, one) is MessageState.DELIVERED
    cursors = mail.store.agent_messages.get_message_cursors(mail.session)
    assert (cursors.received, cursors.acked, cursors.last) == (1, 0, 2)
    assert mail.over(fence, one) is MessageState.ACKED
    assert mail.deliver_all(fence) == ["two"]
    assert mail.states() == ["acked", "acked"]
    cursors = mail.store.agent_messages.get_message_cursors(mail.session)
    assert (cursors.received, cursors.acked, cursors.last) == (2, 2, 2)
    mail.end(fence)
    delivered = ["message.queued"] * 2 + ["message.delivered", "message.acked"] * 2
    assert mail.events() == delivered
    mail.audit()


def test_batch_creates_one_wake_and_keeps_order(mail: AgentMail) -> None:
    mail.eager()
    sent = mail.send(*(f"text {number}" for number in range(10)))
    assert sum(each.wake is not None for each in sent) == 1
    run, fence = mail.start()
    assert (run.kind, run.input, run.max_retries) == (RunKind.WAKE, "", 0)
    one = mail.taken(fence)
    assert mail.send("while it runs")[0].wake is None
    mail.over(fence, one)
    assert mail.deliver_all(fence) == [*(f"text {number}" for number in range(1, 10)), "while it runs"]
    assert mail.send("after its last look")[0].wake is not None
    mail.end(fence)
    mail.audit()


def test_a_lazy_session_with_a_live_agent_is_woken(mail: AgentMail) -> None:
    mail.talked(keep=True)
    [sent] = mail.send("are you there")
    assert sent.wake is not None
    [after] = mail.send("still there")
    assert after.wake is None
    run, _ = mail.start_parked()
    assert run.kind is RunKind.WAKE


def test_recovered_wake_coexists_with_next_wake(mail: AgentMail) -> None:
    mail.eager().send("one")
    first, fence = mail.start()
    assert mail.deliver_all(fence) == ["one"]
    [sent] = mail.send("two")
    assert sent.wake is not None
    mail.store_driver.recover(mail.store_driver.owner(mail.session))
    again, fence = mail.start()
    assert (again.id, again.attempt) == (first.id, 2)
    assert mail.deliver_all(fence) == ["two"]
    mail.end(fence)
    last, fence = mail.start()
    assert last.id == sent.wake.run.id
    assert mail.deliver_all(fence) == []
    mail.end(fence, agent="")
    assert mail.nothing_to_start()
    mail.audit()


def test_queued_run_suppresses_wake(mail: AgentMail) -> None:
    mail.eager()
    mail.store_driver.submit(mail.session)
    assert mail.send("hello")[0].wake is None
    mail.store_driver.submit(mail.session, delay=timedelta(hours=1))
    _, fence = mail.start()
    assert mail.deliver_all(fence) == ["hello"]
    assert mail.send("during the turn")[0].wake is not None, "only a delayed run waits now"
    mail.end(fence)


def test_unacked_message_is_redelivered_after_recovery(mail: AgentMail) -> None:
    mail.eager()
    mail.send("one", "two", "three")
    _, fence = mail.start()
    one = mail.taken(fence)
    mail.over(fence, one)
    two = mail.taken(fence)
    mail.done(fence, two)
    mail.store_driver.recover(mail.store_driver.owner(mail.session))  # the worker is gone
    run, again = mail.start()
    assert (run.kind, run.attempt) == (RunKind.WAKE, 2)
    assert mail.take(fence) is None, "a stale token is rejected"
    second = mail.taken(again)
    assert (second.payload, second.redelivered, second.attempts) == (b"two", True, 2)
    mail.over(again, second)
    three = mail.taken(again)
    assert (three.payload, three.redelivered, three.attempts) == (b"three", False, 1)
    mail.audit()


def test_stale_delivery_ack_is_ignored(mail: AgentMail) -> None:
    mail.eager()
    mail.send("one", "two")
    _, fence = mail.start()
    one = mail.taken(fence)
    mail.done(fence, one)
    mail.store_driver.recover(mail.store_driver.owner(mail.session))
    _, again = mail.start()
    assert mail.take(fence) is None, "a stale token is rejected"
    second = mail.taken(again)
    assert (second.payload, second.redelivered, second.attempts) == (b"one", True, 2)
    assert second.delivery_id != one.delivery_id
    assert mail.over(fence, one) is MessageState.QUEUED
    assert mail.one(one.message_id).state is MessageState.QUEUED
    assert mail.over(again, second) is MessageState.ACKED
    assert mail.deliver_all(again) == ["two"]
    assert mail.events() == [
        *["message.queued"] * 2,
        "message.delivered",
        "message.returned",
        *["message.delivered", "message.acked"] * 2,
    ]


def test_exhausted_message_is_dead_lettered_and_sender_notified(mail: AgentMail) -> None:
    mail.store_driver.session("origin")
    sender = Sender(by="run:r9", session_id=SessionId("origin"))
    mail.eager().send("poison", sender=sender)
    mail.send("next")
    for _ in range(2):
        _, fence = mail.start()
        poison = mail.taken(fence, limit=2)
        assert poison.payload == b"poison"
        mail.end(fence, RunStatus.FAILED)
        mail.sweep()
    _, fence = mail.start()
    after = mail.taken(fence, limit=2)
    assert after.payload == b"next"
    dead = mail.all()[0]
    assert (dead.state, dead.reason, dead.attempts) == (MessageState.DEAD, "attempts_spent", 2)
    [letter] = mail.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.MESSAGE)).items
    whole = mail.store.dead_letters.get_dead_letter(letter.id, None)
    assert (letter.code, letter.attempts, whole.payload_bytes) == ("attempts_spent", 2, b"poison")
    assert whole.payload["sender"]["session_id"] == "origin"
    [failed] = mail.store.events.list_events(SessionId("origin"), after=0, limit=9)
    assert (failed.type, failed.data["code"], failed.data["to"]) == ("message.failed", "attempts_spent", "ses_1")
    assert mail.store.agent_messages.get_message_cursors(mail.session).acked == 1, "cursors skip dead letters"
    mail.audit()


def test_expired_message_is_dead_lettered_and_sender_notified(mail: AgentMail) -> None:
    mail.store_driver.session("origin")
    [sent] = mail.send("late", sender=Sender(by="k", session_id=SessionId("origin")))
    mail.send("kept")
    mail.expire(sent.message_id)
    mail.store_driver.submit(mail.session)
    _, fence = mail.start()
    kept = mail.taken(fence)
    assert kept.payload == b"kept", "expired messages are never delivered, even before the sweep"
    assert mail.sweep().expired == 1
    assert mail.states() == ["expired", "queued"]
    assert mail.events()[-1] == "message.expired"
    assert mail.store_driver.events("origin") == ["message.failed"]
    [letter] = mail.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.MESSAGE)).items
    assert letter.code == "expired"
    assert mail.sweep().expired == 0
    mail.audit()


def test_redrive_keeps_message_id_with_new_delivery_id(mail: AgentMail) -> None:
    mail.eager()
    [sent] = mail.send("again please")
    before = mail.one(sent.message_id)
    mail.expire(sent.message_id)
    mail.sweep()
    [letter] = mail.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.MESSAGE)).items
    [done] = mail.store.dead_letters.redrive_chunk([letter.id], None, by="key:op")
    assert done.code is None, done
    after = mail.one(sent.message_id)
    assert (after.state, after.attempts, after.seq, after.expires_at) == (MessageState.QUEUED, 0, 1, None)
    assert after.delivery_id != before.delivery_id
    assert after.created_at == before.created_at
    [again] = mail.store.dead_letters.redrive_chunk([letter.id], None, by="key:op")
    assert again.code == "already_redriven"
    _, fence = mail.start()
    assert mail.deliver_all(fence) == ["again please"]
    mail.end(fence)
    mail.audit()


def test_full_mailbox_rejects_new_messages(mail: AgentMail) -> None:
    assert MailSettings().session_messages == 256
    answers = mail.try_send(*(f"{number}" for number in range(13)), limit=12)
    assert isinstance(answers[12], LimitReached)
    assert answers[12].code == "mailbox_full"
    assert mail.states() == ["queued"] * 12
    mail.store_driver.submit(mail.session)
    _, fence = mail.start()
    first = mail.taken(fence)
    assert first.payload == b"0"
    mail.over(fence, first)
    assert not isinstance(mail.try_send("room again", limit=12)[0], LimitReached)
    mail.audit()


def test_closed_session_rejects_new_and_fails_queued_messages(mail: AgentMail) -> None:
    mail.send("too late")
    mail.store.sessions.close_session(mail.session, None)
    [refused] = mail.try_send("no")
    assert isinstance(refused, Conflict)
    assert refused.code == "session_closed"
    assert mail.sweep().dead == 1
    assert (mail.states(), mail.all()[0].reason) == (["dead"], "session_closed")


def test_message_to_unrecoverable_session_is_dead(mail: AgentMail) -> None:
    mail.eager()
    assert mail.send("never started: simply started")[0].wake is not None
    _, fence = mail.start()
    mail.deliver_all(fence)
    mail.end(fence, keep=True)
    [waits] = mail.send("while it lives")
    assert waits.wake is not None
    _, fence = mail.start_parked()
    assert mail.deliver_all(fence) == ["while it lives"]
    mail.end(fence)
    [lost] = mail.send("gone")
    assert lost.wake is None
    assert mail.states()[-1] == "dead"
    assert mail.one(lost.message_id).reason == "session_unrecoverable"
    mail.resumable()
    assert mail.send("a conversation with a name goes on")[0].wake is not None


def test_lost_conversation_fails_queued_messages(mail: AgentMail) -> None:
    mail.talked()
    mail.resumable().eager()
    mail.send("one", "two")
    _, fence = mail.start()
    assert (
        mail.store.agent_messages.dead_letter_pending_messages(fence, code="session_unrecoverable", after_turns=True)
        > 0
    )
    assert mail.states() == ["dead", "dead"]
    mail.end(fence, RunStatus.FAILED)
    assert mail.sweep().stopped == ()
    assert mail.store.sessions.get_session(mail.session, None).wake_failures == 0
    mail.audit()


def test_repeated_failures_stop_wakes_until_manual_wake(mail: AgentMail) -> None:
    mail.resumable().eager().send("hello")
    rules = WakeRules(pause=timedelta(0), failures=3)
    for failures in (1, 2, 3):
        _, fence = mail.start()
        mail.end(fence, RunStatus.FAILED)
        swept = mail.sweep(rules)
        assert mail.store.sessions.get_session(mail.session, None).wake_failures == failures
        assert (len(swept.wakes), len(swept.stopped)) == ((1, 0) if failures < 3 else (0, 1))
    session = mail.store.sessions.get_session(mail.session, None)
    assert session.wake_stopped is not None
    assert "agent_not_ready" in session.wake_stopped
    assert mail.events("wake.") == ["wake.stopped"]
    assert mail.send("more")[0].wake is None
    assert mail.sweep(rules).wakes == ()
    woken = mail.store.agent_messages.wake_session(mail.session, None, by="key:op")
    assert woken.run_id is not None
    assert woken.waiting == 2
    _, fence = mail.start()
    assert mail.deliver_all(fence) == ["hello", "more"]
    mail.end(fence)
    assert mail.store.sessions.get_session(mail.session, None).wake_failures == 0
    assert mail.events("wake.") == ["wake.stopped", "wake.resumed"]
    mail.audit()


def test_next_wake_waits_for_backoff(mail: AgentMail) -> None:
    mail.resumable().eager().send("hello")
    _, fence = mail.start()
    mail.end(fence, RunStatus.FAILED)
    mail.store_driver.behind.query(
        "UPDATE sessions SET wake_after = (SELECT max(created_at) FROM runs) WHERE id = 'ses_1'"
    )
    _extend_backoff(mail)
    [wake] = mail.sweep(WakeRules(pause=timedelta(seconds=30), failures=3)).wakes
    assert wake.due_in is not None
    assert timedelta(seconds=20) < wake.due_in <= timedelta(seconds=60)
    assert wake.run.deferred


def _extend_backoff(mail: AgentMail) -> None:
    """Extend the wake backoff by one minute."""
    sqlite = mail.store_driver.url.startswith("sqlite")
    plus = "wake_after + 60000000" if sqlite else "wake_after + interval '60 seconds'"
    mail.store_driver.behind.query(f"UPDATE sessions SET wake_after = {plus} WHERE id = 'ses_1'")


def test_sweep_creates_missing_wake(mail: AgentMail) -> None:
    mail.eager()
    run = mail.store_driver.submit(mail.session)
    mail.send("hello")
    mail.store.runs.cancel(run.id, None, by="x")
    assert mail.nothing_to_start()
    [wake] = mail.sweep().wakes
    assert wake.run.kind is RunKind.WAKE
    assert mail.sweep().wakes == ()
    mail.audit()


def test_steer_message_reaches_active_turn(mail: AgentMail) -> None:
    mail.store_driver.submit(mail.session)
    _, fence = mail.start()
    [sent] = mail.send("listen", mode=MessageMode.STEER)
    assert sent.notify_worker == "w.1"
    assert mail.take(fence) is None
    [command] = mail.store.commands.take_commands(sent.notify_worker)
    assert (command.data["text"], command.data["message_id"]) == ("listen", sent.message_id)
    assert mail.store.commands.complete_command(command.id, InputDelivery.UNVERIFIED)
    assert (mail.one(sent.message_id).state, mail.one(sent.message_id).outcome) == ("delivered", "unverified")
    mail.end(fence)
    mail.sweep()
    assert mail.states() == ["acked"]
    mail.audit()


def test_steer_message_is_redelivered_after_recovery(mail: AgentMail) -> None:
    mail.resumable().store_driver.submit(mail.session)
    mail.start()
    [sent] = mail.send("listen", mode=MessageMode.STEER)
    [command] = mail.store.commands.take_commands(sent.notify_worker)
    mail.store.commands.complete_command(command.id, InputDelivery.DELIVERED)
    mail.store_driver.recover(mail.store_driver.owner(mail.session))  # The turn is lost with its worker.
    _, again = mail.start()
    message = mail.taken(again)
    assert (message.payload, message.redelivered) == (b"listen", True)
    mail.over(again, message)
    assert mail.states() == ["acked"]
    mail.audit()


def test_steer_message_that_misses_turn_stays_queued(mail: AgentMail) -> None:
    [early] = mail.send("nobody works", mode=MessageMode.STEER)
    assert early.notify_worker is None
    mail.store_driver.submit(mail.session)
    _, fence = mail.start()
    assert mail.deliver_all(fence) == ["nobody works"]
    [late] = mail.send("missed", mode=MessageMode.STEER)
    [command] = mail.store.commands.take_commands(late.notify_worker)
    mail.store.commands.complete_command(command.id, InputDelivery.MISSED)
    assert mail.deliver_all(fence) == ["missed"]
    [lost] = mail.send("its worker dies", mode=MessageMode.STEER)
    mail.store.commands.take_commands(lost.notify_worker)
    mail.end(fence)
    mail.sweep()
    assert mail.one(lost.message_id).redelivered
    mail.audit()


def test_typed_message_counts_as_attempt_despite_later_failure(mail: AgentMail) -> None:
    mail.resumable().store_driver.submit(mail.session)
    mail.send("one")
    _, fence = mail.start()
    message = mail.taken(fence)
    assert mail.done(fence, message, "unverified") is MessageState.DELIVERED
    mail.done(fence, message, "failed", untried=True)
    mail.end(fence)
    mail.sweep()
    [found] = mail.all()
    assert (found.state, found.redelivered, found.attempts) == (MessageState.QUEUED, True, 1)
    mail.audit()


def test_late_steer_confirmation_acks_message(mail: AgentMail) -> None:
    """The confirmation arrives after the sweep has requeued the message. The cursor must still advance."""
    mail.resumable().store_driver.submit(mail.session)
    _, fence = mail.start()
    [sent] = mail.send("listen", mode=MessageMode.STEER)
    [command] = mail.store.commands.take_commands(sent.notify_worker)
    mail.end(fence)
    mail.sweep()
    assert mail.states() == ["queued"]
    assert mail.store.commands.complete_command(command.id, InputDelivery.DELIVERED)
    assert mail.states() == ["acked"]
    assert mail.store.agent_messages.get_message_cursors(mail.session).acked == 1
    assert mail.events()[-2:] == ["message.delivered", "message.acked"]
    mail.audit()


def delay_as_in_0_11(mail: AgentMail, **more: object) -> MessageId:
    """Store a delayed message of the mode `run` that has no run yet."""
    [sent] = mail.send("later", delay=timedelta(milliseconds=1), **more)
    mail.store_driver.behind.query("UPDATE agent_messages SET mode = 'run'")
    return sent.message_id


def test_message_that_an_earlier_release_has_delayed_gets_its_run(mail: AgentMail) -> None:
    message_id = delay_as_in_0_11(mail)
    eventually(lambda: mail.store.message_expiry.sweep_mailboxes().due == 1, within=10)
    run, _ = mail.start()
    assert (run.input, run.actor, mail.one(message_id).run_id) == ("later", "key:k1", run.id)
    mail.audit()


def test_delay_and_ttl_of_a_run_message_belong_to_its_run(mail: AgentMail) -> None:
    [sent] = mail.send("later", mode=MessageMode.RUN, delay=timedelta(minutes=10))
    run = sent.wake.run
    assert (run.due_at - run.created_at, run.start_by - run.created_at) == (timedelta(minutes=10), timedelta(hours=1))
    assert mail.store_driver.behind.query("SELECT seq, due_at FROM messages") == [(None, None)]
    mail.store.runs.cancel(run.id, None, by="x")
    mail.sweep()
    found = mail.one(sent.message_id)
    assert (found.seq, found.reason, mail.send("next")[0].seq) == (1, "run_not_started", 2)
    mail.audit()


def test_wake_counts_for_the_sender_of_its_oldest_message(mail: AgentMail) -> None:
    mail.send("one", sender=Sender(by="key:k1:ann"))
    [sent] = mail.eager().send("two", sender=Sender(by="key:k1:bo"))
    assert sent.wake.run.actor == "key:k1:ann"


def test_delayed_message_creates_no_run_in_closed_session(mail: AgentMail) -> None:
    origin = SessionId(mail.store_driver.session("ses_2"))
    sender = Sender(by="run:r", session_id=origin)
    message_id = delay_as_in_0_11(mail, sender=sender)
    mail.store.sessions.close_session(mail.session, None)
    eventually(lambda: mail.store.message_expiry.sweep_mailboxes().due == 1, within=10)
    found = mail.one(message_id)
    assert (found.state, found.reason, found.run_id) == (MessageState.DEAD, "session_closed", None)
    assert mail.nothing_to_start()
    assert mail.store_driver.events(origin)[-1] == "message.failed"
    mail.audit()


def test_lost_conversation_notifies_every_sender(mail: AgentMail) -> None:
    """A send locks only its own sender, not the senders of earlier messages."""
    first, second = (SessionId(mail.store_driver.session(name)) for name in ("ses_2", "ses_3"))
    mail.talked(keep=True)
    mail.send("one", sender=Sender(by="run:a", session_id=first))
    _, fence = mail.start_parked()
    mail.store.agent_messages.end_wake(fence)
    mail.end(fence)
    mail.send("two", sender=Sender(by="run:b", session_id=second))
    mail.sweep()
    assert mail.states() == ["dead", "dead"]
    assert [mail.store_driver.events(each)[-1] for each in (first, second)] == ["message.failed"] * 2


def test_wakes_back_off_while_user_is_typing(mail: AgentMail) -> None:
    """The wake finds text in the input box and gives up. The leader schedules the next one with backoff."""
    rules = WakeRules(pause=timedelta(minutes=5))
    mail.resumable().talked(keep=True)
    mail.send("one")
    for pause in (False, True):
        if pause:
            [wake] = mail.sweep(rules).wakes
            assert wake.due_in is None
        _, fence = mail.start_parked()
        message = mail.taken(fence)
        mail.done(fence, message, "failed", untried=True)
        mail.store.agent_messages.end_wake(fence)
        mail.end(fence, keep=True)
    [wake] = mail.sweep(rules).wakes
    assert wake.due_in is not None and wake.due_in > timedelta(minutes=4)
    assert mail.sweep(rules).wakes == ()
    mail.audit()


def test_run_mode_message_creates_run(mail: AgentMail) -> None:
    [sent] = mail.send("do it", mode=MessageMode.RUN)
    assert sent.wake is not None
    run, fence = mail.start()
    assert (run.kind, run.input, run.metadata) == (RunKind.PROMPT, "do it", {"message_id": sent.message_id})
    assert mail.one(sent.message_id).run_id == run.id
    mail.sweep()
    assert mail.states() == ["delivered"]
    mail.end(fence)
    mail.sweep()
    assert mail.states() == ["acked"]
    [other] = mail.send("never mind", mode=MessageMode.RUN)
    assert other.wake is not None
    mail.store.runs.cancel(other.wake.run.id, None, by="x")
    mail.sweep()
    assert (mail.states()[-1], mail.all()[-1].reason) == ("dead", "run_not_started")
    mail.audit()


def test_agent_ack_covers_only_delivered_messages(mail: AgentMail) -> None:
    mail.store_driver.submit(mail.session)
    mail.send("one", "two", "three")
    _, fence = mail.start()
    for _ in range(2):
        message = mail.taken(fence)
        mail.done(fence, message)
    cursors, number = mail.store.agent_messages.ack_messages(mail.session, up_to=3, by="run:r1")
    assert (cursors.acked, cursors.received, cursors.last) == (2, 2, 3)
    assert number
    assert mail.states() == ["acked", "acked", "queued"]
    assert mail.store.agent_messages.ack_messages(mail.session, up_to=3, by="run:r1")[1] == 0
    assert mail.over(fence, message) is MessageState.ACKED


def test_a_delayed_message_has_no_number_until_it_is_due(mail: AgentMail) -> None:
    mail.eager()
    [sent] = mail.send("later", delay=timedelta(hours=1))
    assert (sent.seq, sent.wake) == (None, None)
    assert mail.sweep().wakes == ()
    timestamp = "1" if mail.store_driver.url.startswith("sqlite") else "now() - interval '1 second'"
    mail.store_driver.behind.query(f"UPDATE messages SET due_at = {timestamp}")
    swept = mail.store.message_expiry.sweep_mailboxes()
    assert [each.seq for each in swept.sent] == [1]
    _, fence = mail.start()
    assert mail.deliver_all(fence) == ["later"]


def test_non_text_payload_is_rejected(mail: AgentMail) -> None:
    for payload in (b"\xff\xfe", b"a\0b"):
        new = NewMessage(id=MessageId("m_x"), workspace_id=DEFAULT_WORKSPACE, address=mail.session, payload=payload)
        [answer] = mail.store.message_sends.send_messages([new])
        assert isinstance(answer, InvalidRequest)
        assert answer.code == "not_text"
    assert mail.send("")[0].seq == 1


def test_overdue_event_is_emitted_once(mail: AgentMail) -> None:
    mail.eager()
    [sent] = mail.send("hello")
    assert mail.store.message_recovery.flag_overdue_messages(longer_than=timedelta(minutes=1)) == []
    mail.older(sent.message_id)
    for _ in range(2):
        [late] = mail.store.message_recovery.flag_overdue_messages(longer_than=timedelta(minutes=1))
        assert (late.session_id, late.count) == (mail.session, 1)
        assert late.oldest > timedelta(hours=1)
    assert mail.events() == ["message.queued", "message.overdue"]
    _, fence = mail.start()
    assert mail.store.message_recovery.flag_overdue_messages(longer_than=timedelta(minutes=1)) == []
    assert mail.deliver_all(fence) == ["hello"]


def test_untried_message_is_requeued_and_refused_one_is_dead(mail: AgentMail) -> None:
    mail.store_driver.submit(mail.session)
    mail.send("one", "two")
    _, fence = mail.start()
    one = mail.taken(fence)
    assert mail.done(fence, one, "failed", untried=True) is MessageState.QUEUED
    assert mail.one(one.message_id).attempts == 0
    one = mail.taken(fence)
    assert (one.payload, one.redelivered) == (b"one", False)
    assert mail.done(fence, one, "failed", refused="input_too_large") is MessageState.DEAD
    assert mail.deliver_all(fence) == ["two"]
    mail.audit()


def test_state_changes_go_to_callback_webhook(mail: AgentMail) -> None:
    hook = mail.store.webhooks.create_webhook(
        NewWebhook(
            id="wh_1",
            workspace_id=DEFAULT_WORKSPACE,
            url="https://example.org/told",
            secret="s" * 32,
            events=("run.failed",),
            timeout=timedelta(seconds=5),
            by="key:k1",
        )
    )
    mail.store_driver.submit(mail.session)
    mail.send("one", callback=hook.id)
    mail.send("nobody is told")
    mail.send("unknown", callback="wh_nowhere")
    _, fence = mail.start()
    mail.deliver_all(fence)
    event_types = [each.type for each in mail.store.deliveries.list_deliveries(hook.id, None).items]
    assert sorted(event_types) == ["message.acked", "message.delivered"]


def test_messages_are_delivered_by_priority_and_then_by_age(mail):
    for text in ("normal 1", "urgent 1", "critical 1", "normal 2", "critical 2"):
        mail.eager().send(text, priority=Priority[text.split()[0].upper()])
    assert mail.deliver_all(mail.start()[1]) == ["critical 1", "critical 2", "urgent 1", "normal 1", "normal 2"]
    assert mail.store.agent_messages.get_message_cursors(mail.session).acked == 5


def test_sending_agent_receives_a_notice_of_the_failure(mail):
    origin = AgentMail(mail.store_driver, mail.store_driver.session("ses_origin")).eager()
    [sent] = mail.send("late", sender=Sender(by="k", session_id=origin.session))
    mail.expire(sent.message_id)
    mail.sweep()
    mail.store.message_expiry.sweep_mailboxes()
    [notice] = origin.deliver_all(origin.start()[1])
    assert f"{sent.message_id} to {mail.session} failed (expired)" in notice
    mail.audit()
