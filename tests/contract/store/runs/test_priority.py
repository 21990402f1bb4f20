"""Test that the store passes run priorities to the broker."""

from __future__ import annotations

from oah.core.model.ids import RunId, SessionId
from oah.services.dispatch.relay import build_enqueue_entry
from tests.support.store_driver import EPOCH, StoreDriver, accepted

S1 = SessionId("s1")


def test_session_uses_priority_of_first_run(clerk: StoreDriver) -> None:
    [answer] = clerk.send(clerk.new(priority=7))
    assert build_enqueue_entry(accepted(answer)).priority == 7
    clerk.submit(priority=-100)
    assert clerk.run(accepted(answer).run.id).priority == 7
    [session] = clerk.store.queues.get_queued_sessions([S1], EPOCH)
    assert session.priority == 7, "the order within a session is that of acceptance"
    after = clerk.settle(clerk.start())
    assert after.priority == -100
    assert clerk.settle(clerk.start()).priority == 0, "nothing waits"


def test_a_run_keeps_its_priority_over_retries_and_recoveries(clerk: StoreDriver) -> None:
    run = clerk.submit(priority=3).id
    clerk.start()
    assert clerk.recover(clerk.owner()).priority == 3
    assert clerk.run(RunId(run)).priority == 3
