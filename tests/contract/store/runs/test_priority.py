"""Test that the store passes run priorities to the broker."""

from oah.core.model.ids import RunId, SessionId
from oah.services.dispatch.relay import build_enqueue_entries
from tests.support.harnesses.store_driver import EPOCH, StoreDriver, accepted

S1 = SessionId("s1")


def test_session_uses_priority_of_first_run(store_driver: StoreDriver) -> None:
    [answer] = store_driver.send(store_driver.new(priority=7))
    assert build_enqueue_entries([accepted(answer)])[0].priority == 7
    store_driver.submit(priority=-100)
    assert store_driver.run(accepted(answer).run.id).priority == 7
    [session] = store_driver.store.queues.get_queued_sessions([S1], EPOCH)
    assert session.priority == 7, "the order within a session is that of acceptance"
    after = store_driver.settle(store_driver.start())
    assert after.priority == -100
    assert store_driver.settle(store_driver.start()).priority == 0


def test_priority_does_not_reorder_a_session(store_driver: StoreDriver) -> None:
    submitted = [store_driver.submit(priority=priority).id for priority in (-100, 0, 100)]
    for run_id in submitted:
        started = store_driver.start()
        assert started.run.id == run_id
        store_driver.settle(started)


def test_a_run_keeps_its_priority_over_retries_and_recoveries(store_driver: StoreDriver) -> None:
    run = store_driver.submit(priority=3).id
    store_driver.start()
    assert store_driver.recover(store_driver.owner()).priority == 3
    assert store_driver.run(RunId(run)).priority == 3
