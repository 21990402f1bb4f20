"""Test that a held, parked session keeps its owner, which is notified only when the hold ends."""

from __future__ import annotations

from datetime import timedelta

import pytest

from oah.core.model.ids import ClaimToken
from oah.core.model.run import ReadyClass
from oah.core.model.session import HoldReason, Placement
from oah.ports.broker.protocol import TargetPlacement
from tests.support.broker_driver import BACKGROUND, W1, W2, BrokerDriver, S

SECOND = timedelta(seconds=1)
BACKOFF = (HoldReason.BACKOFF,)
SESSION = "oah:{0}:session:s"


def park_held(
    desk: BrokerDriver, *, until: timedelta | None = 30 * SECOND, cls: ReadyClass | None = BACKGROUND
) -> ClaimToken:
    """Park and hold a session, as after a failed attempt with a warm agent. Return its claim token."""
    token = desk.take()
    freed = desk.free(S, token, TargetPlacement.PARKED, ready_class=cls, until_in=until, reasons=BACKOFF)
    assert (freed.place, freed.owner) == (Placement.PARKED, None)
    return token


def test_held_parked_session_keeps_owner_and_is_unclaimable(desk: BrokerDriver) -> None:
    token = park_held(desk)
    view = desk.view()
    assert (view.place, view.worker_id, view.token) == (Placement.PARKED, W1, token)
    assert desk.claim(W1).sessions == () and desk.claim(W2).sessions == ()


def test_enqueue_during_hold_does_not_notify_owner(desk: BrokerDriver) -> None:
    park_held(desk)
    placed = desk.hear()
    assert (placed.place, placed.owner) == (Placement.PARKED, None)
    assert desk.claim(W1).sessions == ()


def test_enqueue_before_hold_does_not_notify_owner(desk: BrokerDriver) -> None:
    token = desk.take()
    desk.hear()
    assert desk.free(S, token, TargetPlacement.PARKED, until_in=SECOND, reasons=BACKOFF).owner is None
    assert desk.claim(W1).sessions == ()


def test_owner_is_notified_after_hold_expires(desk: BrokerDriver) -> None:
    token = park_held(desk)
    reply = desk.broker.tick(desk.epoch, limit=9)
    assert reply.holds_ended == ()
    assert reply.next_due_in is not None and 25 * SECOND < reply.next_due_in <= 30 * SECOND
    assert desk.claim(W2).next_due_in is not None, "an ear knows when to wake"
    desk.renew(W1, (S, token))
    desk.pass_time(31)
    assert desk.broker.tick(desk.epoch, limit=9).holds_ended == (S,)
    desk.restore(S, W1, token, parked=True)  # Advancing time also expired the lease.
    placed = desk.ensure(cls=BACKGROUND)
    assert (placed.place, placed.owner) == (Placement.PARKED, W1)
    assert desk.broker.tick(desk.epoch, limit=9).holds_ended == ()
    (claimed,) = desk.claim(W1).sessions
    assert (claimed.token, claimed.parked, claimed.ready_class) == (token, True, BACKGROUND)


def test_ending_hold_early_notifies_owner(desk: BrokerDriver) -> None:
    """This happens when the run awaiting a retry is cancelled."""
    park_held(desk)
    assert desk.ensure().owner == W1
    assert len(desk.claim(W1).sessions) == 1
    assert desk.client.zcard("oah:{0}:held") == 0


def test_claimed_session_can_be_parked_again_with_hold(desk: BrokerDriver) -> None:
    token = desk.take()
    desk.free(S, token, TargetPlacement.PARKED, ready_class=BACKGROUND)
    (claimed,) = desk.claim(W1).sessions
    assert claimed.parked
    assert desk.free(S, token, TargetPlacement.PARKED, until_in=9 * SECOND, reasons=BACKOFF).place is Placement.PARKED
    assert desk.claim(W1).sessions == ()
    next_due = desk.broker.tick(desk.epoch, limit=9).next_due_in
    assert next_due is not None and next_due <= 9 * SECOND


def test_hold_keeps_session_parked(desk: BrokerDriver) -> None:
    token = desk.take()
    desk.free(S, token, TargetPlacement.PARKED, ready_class=BACKGROUND)
    assert desk.hold(S, HoldReason.BACKOFF, until=9 * SECOND) is Placement.PARKED
    assert desk.claim(W1).sessions == (), "what it was called for waits for the end of the hold"
    assert desk.hold(S, HoldReason.PAUSED) is Placement.PARKED
    assert desk.client.hget(SESSION, "reasons") == b"backoff,paused"
    desk.pass_time(10)
    assert desk.broker.tick(desk.epoch, limit=9).holds_ended == (S,)
    assert desk.hold(S, HoldReason.PAUSED) is Placement.PARKED
    assert desk.client.hget(SESSION, "reasons") == b"paused"


def test_free_without_hold_clears_hold(desk: BrokerDriver) -> None:
    token = park_held(desk)
    assert desk.free(S, token, TargetPlacement.PARKED, ready_class=BACKGROUND).owner == W1
    assert desk.client.zcard("oah:{0}:held") == 0


@pytest.mark.parametrize("parked", [False, True])
def test_restore_keeps_hold_only_when_parked(desk: BrokerDriver, parked: bool) -> None:
    """Redis lost the owner, and the session was held before the owner restored its lease."""
    desk.hold(S, HoldReason.BACKOFF, until=9 * SECOND)
    assert desk.restore(S, W1, "a" * 32, parked=parked)
    assert desk.client.zcard("oah:{0}:held") == parked
    assert desk.claim(W1).sessions == ()


def test_a_renewal_keeps_the_hold(desk: BrokerDriver) -> None:
    token = park_held(desk)
    assert desk.renew(W1, (S, token)).states[0].value == "extended"
    assert desk.client.zcard("oah:{0}:held") == 1


@pytest.mark.parametrize("target", [TargetPlacement.HELD, TargetPlacement.IDLE, TargetPlacement.READY])
def test_free_moves_held_parked_session_to_target(desk: BrokerDriver, target: TargetPlacement) -> None:
    """After the warm agent stops, the hold either continues without an owner or is cleared."""
    token = park_held(desk)
    held = target is TargetPlacement.HELD
    freed = desk.free(S, token, target, until_in=9 * SECOND if held else None, reasons=BACKOFF if held else ())
    assert freed.place == target.value
    assert desk.client.zcard("oah:{0}:held") == held


def test_hold_survives_owner_recovery(desk: BrokerDriver) -> None:
    token = park_held(desk)
    recovered = desk.recover(S, token, TargetPlacement.HELD, until_in=9 * SECOND, reasons=BACKOFF)
    assert recovered.place is Placement.HELD
    desk.pass_time(10)
    assert desk.broker.tick(desk.epoch, limit=9).holds_ended == (S,)
