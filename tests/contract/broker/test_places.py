"""Test every broker script against every session state on every Redis backend."""

from __future__ import annotations

from datetime import timedelta

import pytest

from oah.core.model.ids import ClaimToken
from oah.core.model.run import ReadyClass
from oah.core.model.session import HoldReason, Placement
from oah.ports.broker.protocol import RenewalStatus, TargetPlacement
from tests.support.broker_driver import BACKGROUND, INTERACTIVE, LANE, W1, W2, BrokerDriver, S

SECOND = timedelta(seconds=1)


def put(desk: BrokerDriver, place: Placement) -> str:
    """Move session S to a state. Return its claim token, or an empty string if it has none."""
    match place:
        case Placement.IDLE:
            return ""
        case Placement.READY:
            desk.hear()
            return ""
        case Placement.LEASED:
            return desk.take()
        case Placement.PARKED:
            token = desk.take()
            assert desk.free(S, token, TargetPlacement.PARKED).place is Placement.PARKED
            return token
        case Placement.HELD:
            assert desk.hold(S, HoldReason.BACKOFF) is Placement.HELD
            return ""


# enqueue


def test_enqueue_idle(desk: BrokerDriver) -> None:
    assert desk.hear().place is Placement.READY


def test_enqueue_ready_raises_the_class_and_keeps_the_place(desk: BrokerDriver) -> None:
    desk.hear("a", cls=BACKGROUND)
    desk.hear("b", cls=INTERACTIVE)
    score = desk.client.hget("oah:{0}:session:a", "score")
    assert desk.hear("a", cls=INTERACTIVE).place is Placement.READY
    assert desk.client.hget("oah:{0}:session:a", "score") == score
    assert desk.hear("a", cls=BACKGROUND).place is Placement.READY
    assert [c.session_id for c in desk.claim(want=2).sessions] == ["a", "b"]


def test_enqueue_keeps_age_and_does_not_mark_suspect(desk: BrokerDriver) -> None:
    desk.hear(cls=BACKGROUND)
    desk.pass_time(30)
    desk.hear(cls=INTERACTIVE)
    desk.hear(cls=ReadyClass.SUSPECT)
    assert desk.view().ready_class is INTERACTIVE
    age = desk.broker.tick(desk.epoch, limit=1).oldest_ready
    assert age is not None
    assert age >= 30 * SECOND


def test_enqueue_never_raises_a_suspect(desk: BrokerDriver) -> None:
    desk.ensure(cls=ReadyClass.SUSPECT)
    desk.hear(cls=INTERACTIVE)
    assert desk.view().ready_class is ReadyClass.SUSPECT


def test_enqueue_leased_records_highest_class(desk: BrokerDriver) -> None:
    token = put(desk, Placement.LEASED)
    assert desk.hear(cls=BACKGROUND).place is Placement.LEASED
    assert desk.hear(cls=ReadyClass.SUBAGENT).place is Placement.LEASED
    assert desk.hear(cls=BACKGROUND).place is Placement.LEASED
    assert desk.free(S, token, TargetPlacement.IDLE).place is Placement.READY
    assert desk.view().ready_class is ReadyClass.SUBAGENT


def test_enqueue_parked_notifies_owner(desk: BrokerDriver) -> None:
    token = put(desk, Placement.PARKED)
    placed = desk.hear()
    assert (placed.place, placed.owner) == (Placement.PARKED, W1)
    assert desk.claim(W2).sessions == ()
    claimed = desk.claim(W1).sessions[0]
    assert (claimed.session_id, claimed.token, claimed.parked) == (S, token, True)


def test_enqueue_held(desk: BrokerDriver) -> None:
    put(desk, Placement.HELD)
    assert desk.hear().place is Placement.HELD
    assert desk.claim().sessions == ()


# ensure


def test_ensure_idle(desk: BrokerDriver) -> None:
    assert desk.ensure().place is Placement.READY


def test_ensure_ready_changes_nothing(desk: BrokerDriver) -> None:
    desk.hear(cls=BACKGROUND)
    assert desk.ensure(cls=INTERACTIVE).place is Placement.READY
    assert desk.view().ready_class is BACKGROUND


def test_ensure_ready_repairs_missing_indexes(desk: BrokerDriver) -> None:
    desk.hear()
    desk.client.delete("oah:{0}:ready:pool/shell:interactive:ws", "oah:{0}:ring:pool/shell:interactive")
    desk.client.delete("oah:{0}:ready:since:pool/shell:interactive")
    desk.ensure()
    assert desk.claim().sessions[0].session_id == S


def test_ensure_leased_records_pending_work(desk: BrokerDriver) -> None:
    token = put(desk, Placement.LEASED)
    assert desk.ensure().place is Placement.LEASED
    assert desk.free(S, token, TargetPlacement.IDLE).place is Placement.READY


def test_ensure_leased_restores_missing_deadline(desk: BrokerDriver) -> None:
    token = put(desk, Placement.LEASED)
    desk.client.delete("oah:{0}:leases")
    desk.ensure()
    assert [e.token for e in desk.broker.expire(desk.epoch, limit=9)] == [token]


def test_ensure_parked_notifies_owner(desk: BrokerDriver) -> None:
    put(desk, Placement.PARKED)
    placed = desk.ensure(cls=ReadyClass.RESUME)
    assert (placed.place, placed.owner) == (Placement.PARKED, W1)
    assert desk.claim(W1).sessions[0].ready_class is ReadyClass.RESUME


def test_ensure_held(desk: BrokerDriver) -> None:
    put(desk, Placement.HELD)
    assert desk.ensure().place is Placement.READY
    assert desk.client.zcard("oah:{0}:held") == 0


# hold


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY])
def test_hold_makes_session_unclaimable(desk: BrokerDriver, place: Placement) -> None:
    put(desk, place)
    assert desk.hold() is Placement.HELD
    assert desk.claim().sessions == ()


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_hold_leaves_an_owner_alone(desk: BrokerDriver, place: Placement) -> None:
    token = put(desk, place)
    assert desk.hold() is place
    assert desk.view().token == token


def test_hold_held_adds_reasons_and_takes_the_earlier_end(desk: BrokerDriver) -> None:
    desk.hold(S, HoldReason.BACKOFF, until=60 * SECOND)
    desk.hold(S, HoldReason.PAUSED)
    assert desk.client.hget("oah:{0}:session:s", "reasons") == b"backoff,paused"
    assert 0 < desk.client.zscore("oah:{0}:held", S) < float("inf")
    desk.hold(S, HoldReason.BACKOFF, until=10 * SECOND)
    assert desk.broker.tick(desk.epoch, limit=9).next_due_in <= 10 * SECOND  # type: ignore[operator]


def test_hold_replaces_expired_hold(desk: BrokerDriver) -> None:
    desk.hold(S, HoldReason.BACKOFF, until=SECOND)
    desk.pass_time(2)
    assert desk.broker.tick(desk.epoch, limit=9).holds_ended == (S,)
    desk.hold(S, HoldReason.PAUSED)
    assert desk.client.hget("oah:{0}:session:s", "reasons") == b"paused"
    assert desk.broker.tick(desk.epoch, limit=9).holds_ended == ()


# claim


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.LEASED, Placement.PARKED, Placement.HELD])
def test_claim_takes_only_what_is_ready(desk: BrokerDriver, place: Placement) -> None:
    put(desk, place)
    assert desk.claim(W2).sessions == ()
    assert desk.claim(W1).sessions == ()
    assert desk.place() is place


def test_claim_ready(desk: BrokerDriver) -> None:
    put(desk, Placement.READY)
    request = desk.request()
    claimed = desk.claim(W1, request=request).sessions[0]
    assert (claimed.session_id, claimed.token, claimed.parked, claimed.ready_class) == (S, request, False, INTERACTIVE)
    view = desk.view()
    assert (view.place, view.worker_id, view.token) == (Placement.LEASED, W1, request)
    assert view.life is not None
    assert 5 * SECOND < view.life <= 6 * SECOND


def test_claim_skips_expired_parked_lease(desk: BrokerDriver) -> None:
    put(desk, Placement.PARKED)
    desk.hear()
    desk.pass_time(7)
    assert desk.claim(W1).sessions == ()
    assert desk.place() is Placement.PARKED


# renew


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY, Placement.HELD])
def test_renew_of_unowned_session_reports_lost(desk: BrokerDriver, place: Placement) -> None:
    put(desk, place)
    assert desk.renew(W1, (S, "f" * 32)).states == (RenewalStatus.LOST,)
    assert desk.place() is place


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_renew_extends(desk: BrokerDriver, place: Placement) -> None:
    token = put(desk, place)
    desk.pass_time(2)
    before = desk.view().life
    assert desk.renew(W1, (S, token)).states == (RenewalStatus.EXTENDED,)
    life = desk.view().life
    assert before is not None
    assert life is not None
    assert life > before


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_renew_never_extends_what_has_expired(desk: BrokerDriver, place: Placement) -> None:
    token = put(desk, place)
    desk.pass_time(7)
    assert desk.renew(W1, (S, token)).states == (RenewalStatus.EXPIRED,)
    assert [e.session_id for e in desk.broker.expire(desk.epoch, limit=9)] == [S]


def test_renew_with_another_token_or_worker_is_lost(desk: BrokerDriver) -> None:
    token = put(desk, Placement.LEASED)
    assert desk.renew(W2, (S, token)).states == (RenewalStatus.LOST,)
    assert desk.renew(W1, (S, "f" * 32)).states == (RenewalStatus.LOST,)
    assert desk.view().token == token


def test_renew_releases_unlisted_leases(desk: BrokerDriver) -> None:
    put(desk, Placement.LEASED)
    reply = desk.renew(W1, counter=2)
    assert (reply.states, reply.returned) == ((), (S,))
    assert desk.place() is Placement.READY


def test_stale_renew_keeps_newer_claims(desk: BrokerDriver) -> None:
    put(desk, Placement.LEASED)  # claimed under counter 1
    assert desk.renew(W1, counter=1).returned == ()
    assert desk.place() is Placement.LEASED


def test_renew_leaves_pending_requests_alone(desk: BrokerDriver) -> None:
    token = put(desk, Placement.LEASED)
    assert desk.renew(W1, pending=[ClaimToken(token)]).returned == ()
    assert desk.place() is Placement.LEASED


def test_renew_releases_unlisted_parked_lease_only_if_agentless(desk: BrokerDriver) -> None:
    put(desk, Placement.PARKED)
    reply = desk.renew(W1)
    assert (reply.returned, reply.strangers) == ((), (S,))
    assert desk.place() is Placement.PARKED
    reply = desk.renew(W1, agentless=[S])
    assert (reply.returned, reply.strangers) == ((S,), ())
    assert desk.place() is Placement.READY


# restore


@pytest.mark.parametrize("parked", [False, True])
@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY, Placement.HELD])
def test_restore_recreates_lease(desk: BrokerDriver, place: Placement, parked: bool) -> None:
    put(desk, place)
    assert desk.restore(S, W2, "a" * 32, parked=parked)
    view = desk.view()
    assert (view.place, view.worker_id) == (Placement.PARKED if parked else Placement.LEASED, W2)
    # A run queued before the restore must still be found by the owner's free.
    after = desk.free(S, "a" * 32, TargetPlacement.IDLE).place
    assert after is (Placement.READY if place is Placement.READY else Placement.IDLE)


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_restore_with_the_same_token_extends(desk: BrokerDriver, place: Placement) -> None:
    token = put(desk, place)
    desk.pass_time(7)
    assert desk.restore(S, W1, token, life=3 * SECOND)
    view = desk.view()
    assert view.place is place
    assert view.life is not None
    assert 2 * SECOND < view.life <= 3 * SECOND
    assert desk.restore(S, W1, token, life=SECOND)
    assert desk.view().life > SECOND  # type: ignore[operator]  # never shorter


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_restore_replaces_only_the_named_token(desk: BrokerDriver, place: Placement) -> None:
    token = put(desk, place)
    assert not desk.restore(S, W2, "a" * 32)
    assert not desk.restore(S, W2, "a" * 32, over=ClaimToken("b" * 32))
    assert desk.view().token == token
    assert desk.restore(S, W2, "a" * 32, over=ClaimToken(token))
    assert (desk.view().worker_id, desk.view().token) == (W2, "a" * 32)


# free


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY, Placement.HELD])
def test_free_of_unowned_session_returns_state(desk: BrokerDriver, place: Placement) -> None:
    put(desk, place)
    assert desk.free(S, "f" * 32, TargetPlacement.READY, ready_class=INTERACTIVE).place is place


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
@pytest.mark.parametrize("target", list(TargetPlacement))
def test_free_moves_session_to_target(desk: BrokerDriver, place: Placement, target: TargetPlacement) -> None:
    token = put(desk, place)
    more = {"ready_class": BACKGROUND} if target is TargetPlacement.READY else {}
    if target is TargetPlacement.HELD:
        more = {"reasons": (HoldReason.BACKOFF,), "until_in": SECOND}
    freed = desk.free(S, token, target, **more)
    assert freed.place is Placement(target.value)
    assert freed.owner is None
    if target is not TargetPlacement.PARKED:
        assert desk.free(S, token, TargetPlacement.IDLE).place is Placement(target.value)  # Repeating it has no effect.


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_free_with_another_token_does_nothing(desk: BrokerDriver, place: Placement) -> None:
    token = put(desk, place)
    assert desk.free(S, "f" * 32, TargetPlacement.IDLE).place is None
    assert (desk.place(), desk.view().token) == (place, token)


def test_free_to_parked_notifies_owner_of_pending_work(desk: BrokerDriver) -> None:
    token = put(desk, Placement.LEASED)
    desk.hear()
    freed = desk.free(S, token, TargetPlacement.PARKED)
    assert (freed.place, freed.owner) == (Placement.PARKED, W1)
    assert desk.claim(W1).sessions[0].token == token
    freed = desk.free(S, token, TargetPlacement.PARKED, ready_class=BACKGROUND)
    assert (freed.place, freed.owner) == (Placement.PARKED, W1)
    assert desk.claim(W1).sessions[0].ready_class is BACKGROUND


def test_free_to_ready_uses_highest_pending_class(desk: BrokerDriver) -> None:
    token = put(desk, Placement.LEASED)
    desk.hear(cls=INTERACTIVE)
    desk.free(S, token, TargetPlacement.READY, ready_class=BACKGROUND)
    assert desk.view().ready_class is INTERACTIVE


def test_free_to_suspect_stays_suspect(desk: BrokerDriver) -> None:
    token = put(desk, Placement.LEASED)
    desk.hear(cls=INTERACTIVE)
    desk.free(S, token, TargetPlacement.READY, ready_class=ReadyClass.SUSPECT)
    assert desk.view().ready_class is ReadyClass.SUSPECT


def test_free_to_idle_with_pending_work_becomes_ready(desk: BrokerDriver) -> None:
    token = put(desk, Placement.PARKED)
    desk.hear(cls=BACKGROUND)
    assert desk.free(S, token, TargetPlacement.IDLE).place is Placement.READY
    assert desk.view().ready_class is BACKGROUND


# release


def test_release_keeps_the_old_score(desk: BrokerDriver) -> None:
    token = desk.take("a")
    desk.hear("b")
    assert desk.release("a", token).place is Placement.READY
    assert [c.session_id for c in desk.claim(want=2).sessions] == ["a", "b"]


def test_release_into_a_class(desk: BrokerDriver) -> None:
    token = put(desk, Placement.LEASED)
    desk.hear(cls=INTERACTIVE)
    desk.release(S, token, ReadyClass.SUSPECT)
    assert desk.view().ready_class is ReadyClass.SUSPECT


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY, Placement.HELD, Placement.PARKED])
def test_release_ignores_unleased_sessions(desk: BrokerDriver, place: Placement) -> None:
    token = put(desk, place)
    assert desk.release(S, token or "f" * 32).place is place
    assert desk.place() is place


def test_release_with_another_token(desk: BrokerDriver) -> None:
    put(desk, Placement.LEASED)
    assert desk.release(S, "f" * 32).place is None
    assert desk.place() is Placement.LEASED


# expire and recover


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_expire_lists_and_changes_nothing(desk: BrokerDriver, place: Placement) -> None:
    token = put(desk, place)
    assert desk.broker.expire(desk.epoch, limit=9) == []
    desk.pass_time(8)
    for _ in range(2):
        (found,) = desk.broker.expire(desk.epoch, limit=9)
        assert (found.session_id, found.worker_id, found.token) == (S, W1, token)
        assert found.parked is (place is Placement.PARKED)
        assert SECOND < found.passed < 60 * SECOND
    assert desk.place() is place


def test_expire_clamps_lease_after_clock_skew(desk: BrokerDriver) -> None:
    """A lease granted while the clock was an hour ahead expires within one lease period."""
    desk.take(S)
    key = "oah:{0}:leases"
    ahead = float(desk.client.zscore(key, S)) + 3_600_000
    desk.client.zadd(key, {S: ahead})
    assert desk.broker.expire(desk.epoch, limit=9) == []
    assert desk.client.zscore(key, S) == ahead
    assert desk.broker.expire(desk.epoch, limit=9, lease=6 * SECOND) == []
    desk.pass_time(8)
    assert [found.session_id for found in desk.broker.expire(desk.epoch, limit=9, lease=6 * SECOND)] == [S]


def test_expire_is_bounded(desk: BrokerDriver) -> None:
    for name in "abcde":
        desk.take(name)
    desk.pass_time(8)
    assert len(desk.broker.expire(desk.epoch, limit=3)) == 3


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.LEASED, Placement.PARKED])
@pytest.mark.parametrize("target", [TargetPlacement.READY, TargetPlacement.HELD, TargetPlacement.IDLE])
def test_recover_moves_session_to_target(desk: BrokerDriver, place: Placement, target: TargetPlacement) -> None:
    token = put(desk, place)
    reasons = (HoldReason.BACKOFF,) if target is TargetPlacement.HELD else ()
    ready_class = ReadyClass.SUSPECT if target is TargetPlacement.READY else None
    freed = desk.recover(S, token or "f" * 32, target, ready_class=ready_class, reasons=reasons)
    assert freed.place is Placement(target.value)
    assert desk.broker.expire(desk.epoch, limit=9) == []
    if target is TargetPlacement.READY:
        assert desk.claim(W2).sessions[0].ready_class is ReadyClass.SUSPECT


@pytest.mark.parametrize("place", [Placement.READY, Placement.HELD])
def test_recover_ignores_ready_and_held_sessions(desk: BrokerDriver, place: Placement) -> None:
    put(desk, place)
    assert desk.recover(S, "f" * 32, TargetPlacement.IDLE).place is place


def test_recover_with_another_token(desk: BrokerDriver) -> None:
    put(desk, Placement.LEASED)
    assert desk.recover(S, "f" * 32, TargetPlacement.IDLE).place is None
    assert desk.place() is Placement.LEASED


def test_recover_keeps_score_and_pending_work(desk: BrokerDriver) -> None:
    token = desk.take("a")
    desk.hear("b")
    desk.hear("a", cls=BACKGROUND)
    assert desk.recover("a", token, TargetPlacement.IDLE).place is Placement.READY
    assert desk.view("a").ready_class is BACKGROUND
    token = desk.claim(want=9, order=((LANE, BACKGROUND),)).sessions[0].token
    desk.recover("a", token, TargetPlacement.READY, ready_class=INTERACTIVE)
    assert [c.session_id for c in desk.claim(want=2).sessions] == ["a", "b"]


# cancel


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.LEASED, Placement.HELD])
def test_cancel_changes_nothing(desk: BrokerDriver, place: Placement) -> None:
    put(desk, place)
    assert desk.cancel() is place


def test_cancel_ready(desk: BrokerDriver) -> None:
    put(desk, Placement.READY)
    assert desk.cancel() is Placement.IDLE
    assert desk.claim().sessions == ()


def test_cancel_parked_clears_pending_work(desk: BrokerDriver) -> None:
    token = put(desk, Placement.PARKED)
    desk.hear()
    assert desk.cancel() is Placement.PARKED
    assert desk.claim(W1).sessions == ()
    assert desk.free(S, token, TargetPlacement.IDLE).place is Placement.IDLE
