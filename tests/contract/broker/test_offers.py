"""Test how workers exchange their load and read the claimable sessions, on every Redis backend."""

from dataclasses import replace
from datetime import timedelta

from oah.adapters.redis import keys
from oah.core.model.dispatch.group import ALL
from oah.core.model.fleet.capacity import Offer
from oah.core.model.ids import WorkspaceId
from oah.ports.broker.offers import Demand
from oah.ports.broker.protocol import GroupCap, TargetPlacement, WorkspaceLimit
from tests.support.harnesses.broker_driver import BACKGROUND, INTERACTIVE, LANE, ORDER, W1, W2, WS, S

MINUTE = timedelta(minutes=1)


def offer(worker, room=3):
    return Offer(worker_id=worker, slots=8, load=8 - room, room={"shell": room} if room else {})


def exchange(driver, worker=W1, room=3, pool="pool"):
    return driver.broker.exchange_offer(pool, offer(worker, room), ORDER, ttl=MINUTE)


def test_other_offers_are_read_only_when_a_session_is_ready(broker_driver):
    assert exchange(broker_driver, W2) == Demand()
    assert exchange(broker_driver) == Demand(alone=False)
    for session, cls in (("a", INTERACTIVE), ("b", INTERACTIVE), ("c", BACKGROUND)):
        broker_driver.enqueue_run(session, cls=cls, ws=session)
    demand = exchange(broker_driver)
    assert demand.ready == {(LANE, INTERACTIVE): 2, (LANE, BACKGROUND): 1}
    assert [each.offer for each in demand.peers] == [offer(W2)]
    assert exchange(broker_driver, pool="other").alone


def test_offer_without_room_is_withdrawn(broker_driver):
    exchange(broker_driver, W2)
    assert not exchange(broker_driver, room=0).alone
    assert exchange(broker_driver, W2, room=0).alone
    assert exchange(broker_driver).alone


def test_expired_offer_is_removed_and_the_keys_expire(broker_driver):
    exchange(broker_driver, W2)
    offers, offered = keys.OFFERS.build("pool"), keys.OFFERED.build("pool")
    broker_driver.client.zadd(offered, {W2: 1})
    assert exchange(broker_driver).alone
    assert broker_driver.client.hkeys(offers) == [W1.encode()]
    assert 0 < broker_driver.client.ttl(offers) <= 60 and 0 < broker_driver.client.ttl(offered) <= 60


def test_unreadable_offer_is_skipped(broker_driver):
    exchange(broker_driver, W2)
    broker_driver.enqueue_run()
    for text in ("{", "[]", '{"room": 1}', '{"room": {}, "slots": "x", "load": 0}'):
        broker_driver.client.hset(keys.OFFERS.build("pool"), W2, text)
        assert exchange(broker_driver).peers == ()


def test_sessions_beyond_a_cap_are_not_counted(broker_driver):
    for number in range(9):
        broker_driver.enqueue_run(f"s{number}", ws="capped" if number < 6 else "free")
    broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(WorkspaceId("capped"), 1, 2)])
    assert exchange(broker_driver).ready == {(LANE, INTERACTIVE): 5}
    broker_driver.broker.set_group_caps(broker_driver.epoch, [GroupCap(ALL, 4)])
    broker_driver.claim()
    assert exchange(broker_driver).ready == {(LANE, INTERACTIVE): 3}


def test_parked_sessions_with_work_are_counted_for_their_owner(broker_driver):
    broker_driver.free(S, broker_driver.take(), TargetPlacement.PARKED)
    broker_driver.enqueue_run()
    assert (exchange(broker_driver).parked, exchange(broker_driver, W2).parked) == (1, 0)
    broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(WS, 1, 0)])
    assert exchange(broker_driver).parked == 0


def test_worker_that_makes_room_stays_visible(broker_driver):
    making_room = replace(offer(W2, room=0), making_room=True)
    broker_driver.broker.exchange_offer("pool", making_room, ttl=MINUTE)
    broker_driver.enqueue_run()
    assert [each.offer for each in exchange(broker_driver).peers] == [making_room]
