"""Test the leader's sweep of agent messages."""

from datetime import timedelta

import pytest

from oah.core.model.ids import RunId, SessionId
from oah.core.model.messaging.message import Sender
from oah.core.model.runs.run import RunStatus
from oah.core.policy.messaging.wake import WakeRules
from oah.ports.telemetry import NullTelemetry
from oah.services.decision_log import DecisionLog
from oah.services.messaging.wake import AgentMessageSweep, AgentNotifier, wake
from tests.support.clock import ManualClock
from tests.support.harnesses.agent_mail import AgentMail
from tests.support.harnesses.store_driver import EPOCH, StoreDriver
from tests.support.mocks.worker_doubles import Scripted


@pytest.fixture
def mail(store_driver: StoreDriver) -> AgentMail:
    return AgentMail(store_driver, store_driver.session("ses_1"))


def broker() -> Scripted:
    return Scripted(enqueue=[[]], publish_event_hints=[None], notify_workers=[None], request_claims=[None])


def tend(mail: AgentMail, redis: Scripted) -> tuple[AgentMessageSweep, DecisionLog]:
    decisions = DecisionLog(ManualClock())
    rules = WakeRules(pause=timedelta(0), failures=1)
    made = AgentMessageSweep(mail.store, redis, NullTelemetry(), decisions, rules, timedelta(minutes=1))  # type: ignore[arg-type]
    return made, decisions


def test_send_enqueues_wake_runs(mail: AgentMail) -> None:
    redis = broker()
    sent = mail.eager().send("one", "two")
    AgentNotifier(mail.store, redis, lambda: EPOCH)(sent)  # type: ignore[arg-type]
    assert (redis.called("enqueue"), redis.called("notify_workers")) == (1, 0)
    [(_, (hints,), _)] = [call for call in redis.calls if call[0] == "publish_event_hints"][-1:]
    assert dict(hints)[mail.session] == max(each.event_number for each in sent)


def test_sweep_repairs_and_stops_wakes_and_notifies(mail: AgentMail) -> None:
    redis = broker()
    tending, decisions = tend(mail, redis)
    assert tending(EPOCH).wakes == ()
    assert redis.calls == []
    mail.resumable().eager()
    run = mail.store_driver.submit(mail.session)
    [sent] = mail.send("hello")
    mail.store.runs.cancel(run.id, None, by="x")
    assert len(tending(EPOCH).wakes) == 1
    assert redis.called("enqueue") == 1
    _, fence = mail.start()
    mail.end(fence, RunStatus.FAILED)
    assert tending(EPOCH).stopped == (mail.session,)
    mail.older(sent.message_id)
    assert tending.report_overdue() == 0
    woken = wake(mail.store, redis, EPOCH, mail.session, None, by="key:op")  # type: ignore[arg-type]
    assert woken.run_id is not None
    assert tending.report_overdue() == 1
    kinds = [(each.kind, each.outcome) for each in reversed(decisions.recent())]
    assert kinds == [("wake", "made"), ("wake", "stopped"), ("message", "overdue")]


def test_rollback_voids_sent_messages(mail: AgentMail) -> None:
    mail.store_driver.session("ses_2")
    run = mail.store_driver.submit("ses_2")
    sender = Sender(by="run", session_id=SessionId("ses_2"), run_id=RunId(run.id))
    [sent] = mail.send("forget it", sender=sender)
    mail.store_driver.behind.query("UPDATE runs SET voided = true WHERE id = ?", run.id)
    tend(mail, broker())[0](EPOCH)
    found = mail.one(sent.message_id)
    assert (found.state, found.reason) == ("dead", "sender_rolled_back")
    mail.audit()
