"""Test that a held, parked session keeps its owner, which is notified only when the hold ends."""

from datetime import timedelta

import pytest

from oah.core.model.ids import ClaimToken
from oah.core.model.runs.run import ReadyClass
from oah.core.model.sessions.session import HoldReason, Placement
from oah.ports.broker.protocol import TargetPlacement
from tests.support.harnesses.broker_driver import BACKGROUND, W1, W2, BrokerDriver, S

SECOND = timedelta(seconds=1)
BACKOFF = (HoldReason.BACKOFF,)
SESSION = "oah:{0}:session:s"


def park_held(
    broker_driver: BrokerDriver, *, until: timedelta | None = 30 * SECOND, cls: ReadyClass | None = BACKGROUND
) -> ClaimToken:
    """Park and hold a session, as after a failed attempt with a warm agent. Return its claim token."""
    token = broker_driver.take()
    freed = broker_driver.free(S, token, TargetPlacement.PARKED, ready_class=cls, until_in=until, reasons=BACKOFF)
    assert (freed.place, freed.owner) == (Placement.PARKED, None)
    return token


def test_held_parked_session_keeps_owner_and_is_unclaimable(broker_driver: BrokerDriver) -> None:
    token = park_held(broker_driver)
    view = broker_driver.view()
    assert (view.place, view.worker_id, view.token) == (Placement.PARKED, W1, token)
    assert broker_driver.claim(W1).sessions == () and broker_driver.claim(W2).sessions == ()


def test_enqueue_during_hold_does_not_notify_owner(broker_driver: BrokerDriver) -> None:
    park_held(broker_driver)
    placed = broker_driver.enqueue_run()
    assert (placed.place, placed.owner) == (Placement.PARKED, None)
    assert broker_driver.claim(W1).sessions == ()


def test_enqueue_before_hold_does_not_notify_owner(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take()
    broker_driver.enqueue_run()
    assert broker_driver.free(S, token, TargetPlacement.PARKED, until_in=SECOND, reasons=BACKOFF).owner is None
    assert broker_driver.claim(W1).sessions == ()


def test_owner_is_notified_after_hold_expires(broker_driver: BrokerDriver) -> None:
    token = park_held(broker_driver)
    reply = broker_driver.broker.tick(broker_driver.epoch, limit=9)
    assert reply.holds_ended == ()
    assert reply.next_due_in is not None and 25 * SECOND < reply.next_due_in <= 30 * SECOND
    assert broker_driver.claim(W2).next_due_in is not None
    broker_driver.renew(W1, (S, token))
    broker_driver.pass_time(31)
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).holds_ended == (S,)
    broker_driver.restore(S, W1, token, parked=True)  # Advancing time also expired the lease.
    placed = broker_driver.ensure(cls=BACKGROUND)
    assert (placed.place, placed.owner) == (Placement.PARKED, W1)
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).holds_ended == ()
    (claimed,) = broker_driver.claim(W1).sessions
    assert (claimed.token, claimed.parked, claimed.ready_class) == (token, True, BACKGROUND)


def test_ending_hold_early_notifies_owner(broker_driver: BrokerDriver) -> None:
    """This happens when the run awaiting a retry is cancelled."""
    park_held(broker_driver)
    assert broker_driver.ensure().owner == W1
    assert len(broker_driver.claim(W1).sessions) == 1
    assert broker_driver.client.zcard("oah:{0}:held") == 0


def test_claimed_session_can_be_parked_again_with_hold(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take()
    broker_driver.free(S, token, TargetPlacement.PARKED, ready_class=BACKGROUND)
    (claimed,) = broker_driver.claim(W1).sessions
    assert claimed.parked
    assert (
        broker_driver.free(S, token, TargetPlacement.PARKED, until_in=9 * SECOND, reasons=BACKOFF).place
        is Placement.PARKED
    )
    assert broker_driver.claim(W1).sessions == ()
    next_due = broker_driver.broker.tick(broker_driver.epoch, limit=9).next_due_in
    assert next_due is not None and next_due <= 9 * SECOND


def test_hold_keeps_session_parked(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take()
    broker_driver.free(S, token, TargetPlacement.PARKED, ready_class=BACKGROUND)
    assert broker_driver.hold(S, HoldReason.BACKOFF, until=9 * SECOND) is Placement.PARKED
    assert broker_driver.claim(W1).sessions == ()
    assert broker_driver.hold(S, HoldReason.PAUSED) is Placement.PARKED
    assert broker_driver.client.hget(SESSION, "reasons") == b"backoff,paused"
    broker_driver.pass_time(10)
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).holds_ended == (S,)
    assert broker_driver.hold(S, HoldReason.PAUSED) is Placement.PARKED
    assert broker_driver.client.hget(SESSION, "reasons") == b"paused"


def test_free_without_hold_clears_hold(broker_driver: BrokerDriver) -> None:
    token = park_held(broker_driver)
    assert broker_driver.free(S, token, TargetPlacement.PARKED, ready_class=BACKGROUND).owner == W1
    assert broker_driver.client.zcard("oah:{0}:held") == 0


@pytest.mark.parametrize("parked", [False, True])
def test_restore_keeps_hold_only_when_parked(broker_driver: BrokerDriver, parked: bool) -> None:
    """Redis lost the owner, and the session was held before the owner restored its lease."""
    broker_driver.hold(S, HoldReason.BACKOFF, until=9 * SECOND)
    assert broker_driver.restore(S, W1, "a" * 32, parked=parked)
    assert broker_driver.client.zcard("oah:{0}:held") == parked
    assert broker_driver.claim(W1).sessions == ()


def test_a_renewal_keeps_the_hold(broker_driver: BrokerDriver) -> None:
    token = park_held(broker_driver)
    assert broker_driver.renew(W1, (S, token)).states[0].value == "extended"
    assert broker_driver.client.zcard("oah:{0}:held") == 1


@pytest.mark.parametrize("target", [TargetPlacement.HELD, TargetPlacement.IDLE, TargetPlacement.READY])
def test_free_moves_held_parked_session_to_target(broker_driver: BrokerDriver, target: TargetPlacement) -> None:
    """After the warm agent stops, the hold either continues without an owner or is cleared."""
    token = park_held(broker_driver)
    held = target is TargetPlacement.HELD
    freed = broker_driver.free(S, token, target, until_in=9 * SECOND if held else None, reasons=BACKOFF if held else ())
    assert freed.place == target.value
    assert broker_driver.client.zcard("oah:{0}:held") == held


def test_hold_survives_owner_recovery(broker_driver: BrokerDriver) -> None:
    token = park_held(broker_driver)
    recovered = broker_driver.recover(S, token, TargetPlacement.HELD, until_in=9 * SECOND, reasons=BACKOFF)
    assert recovered.place is Placement.HELD
    broker_driver.pass_time(10)
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).holds_ended == (S,)
