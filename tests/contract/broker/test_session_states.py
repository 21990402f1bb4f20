"""Test every broker script against every session state on every Redis backend."""

import time
from datetime import timedelta

import pytest

from oah.core.model.ids import ClaimToken
from oah.core.model.runs.run import ReadyClass
from oah.core.model.sessions.session import HoldReason, Placement
from oah.ports.broker.protocol import RenewalStatus, TargetPlacement
from tests.support.harnesses.broker_driver import BACKGROUND, INTERACTIVE, LANE, LEASE, W1, W2, BrokerDriver, S

SECOND = timedelta(seconds=1)


def put(broker_driver: BrokerDriver, place: Placement) -> str:
    """Move session S to a state. Return its claim token, or an empty string if it has none."""
    match place:
        case Placement.IDLE:
            return ""
        case Placement.READY:
            broker_driver.enqueue_run()
            return ""
        case Placement.LEASED:
            return broker_driver.take()
        case Placement.PARKED:
            token = broker_driver.take()
            assert broker_driver.free(S, token, TargetPlacement.PARKED).place is Placement.PARKED
            return token
        case Placement.HELD:
            assert broker_driver.hold(S, HoldReason.BACKOFF) is Placement.HELD
            return ""


# enqueue


def test_enqueue_idle(broker_driver: BrokerDriver) -> None:
    assert broker_driver.enqueue_run().place is Placement.READY


def test_enqueue_ready_raises_the_class_and_keeps_the_place(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("a", cls=BACKGROUND)
    broker_driver.enqueue_run("b", cls=INTERACTIVE)
    score = broker_driver.client.hget("oah:{0}:session:a", "score")
    assert broker_driver.enqueue_run("a", cls=INTERACTIVE).place is Placement.READY
    assert broker_driver.client.hget("oah:{0}:session:a", "score") == score
    assert broker_driver.enqueue_run("a", cls=BACKGROUND).place is Placement.READY
    assert [c.session_id for c in broker_driver.claim(want=2).sessions] == ["a", "b"]


def test_enqueue_keeps_age_and_does_not_mark_suspect(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run(cls=BACKGROUND)
    broker_driver.pass_time(30)
    broker_driver.enqueue_run(cls=INTERACTIVE)
    broker_driver.enqueue_run(cls=ReadyClass.SUSPECT)
    assert broker_driver.view().ready_class is INTERACTIVE
    age = broker_driver.broker.tick(broker_driver.epoch, limit=1).oldest_ready
    assert age is not None
    assert age >= 30 * SECOND


def test_enqueue_never_raises_a_suspect(broker_driver: BrokerDriver) -> None:
    broker_driver.ensure(cls=ReadyClass.SUSPECT)
    broker_driver.enqueue_run(cls=INTERACTIVE)
    assert broker_driver.view().ready_class is ReadyClass.SUSPECT


def test_enqueue_leased_records_highest_class(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.LEASED)
    assert broker_driver.enqueue_run(cls=BACKGROUND).place is Placement.LEASED
    assert broker_driver.enqueue_run(cls=ReadyClass.SUBAGENT).place is Placement.LEASED
    assert broker_driver.enqueue_run(cls=BACKGROUND).place is Placement.LEASED
    assert broker_driver.free(S, token, TargetPlacement.IDLE).place is Placement.READY
    assert broker_driver.view().ready_class is ReadyClass.SUBAGENT


def test_enqueue_parked_notifies_owner(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.PARKED)
    placed = broker_driver.enqueue_run()
    assert (placed.place, placed.owner) == (Placement.PARKED, W1)
    assert broker_driver.claim(W2).sessions == ()
    claimed = broker_driver.claim(W1).sessions[0]
    assert (claimed.session_id, claimed.token, claimed.parked) == (S, token, True)


def test_enqueue_held(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.HELD)
    assert broker_driver.enqueue_run().place is Placement.HELD
    assert broker_driver.claim().sessions == ()


# ensure


def test_ensure_idle(broker_driver: BrokerDriver) -> None:
    assert broker_driver.ensure().place is Placement.READY


@pytest.mark.parametrize(
    ("before", "given", "after"),
    [
        (BACKGROUND, INTERACTIVE, INTERACTIVE),
        (INTERACTIVE, BACKGROUND, BACKGROUND),
        (ReadyClass.RESUME, BACKGROUND, ReadyClass.RESUME),
    ],
)
def test_ensure_ready_follows_the_class_of_the_waiting_runs(broker_driver: BrokerDriver, before, given, after) -> None:
    broker_driver.ensure(cls=before)
    assert broker_driver.ensure(cls=given).place is Placement.READY
    assert broker_driver.view().ready_class is after


def test_ensure_ready_repairs_missing_indexes(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run()
    broker_driver.client.delete("oah:{0}:ready:pool/shell:interactive:ws", "oah:{0}:ring:pool/shell:interactive")
    broker_driver.client.delete("oah:{0}:ready:since:pool/shell:interactive")
    broker_driver.ensure()
    assert broker_driver.claim().sessions[0].session_id == S


def test_ensure_leased_records_pending_work(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.LEASED)
    assert broker_driver.ensure().place is Placement.LEASED
    assert broker_driver.free(S, token, TargetPlacement.IDLE).place is Placement.READY


def test_ensure_leased_restores_missing_deadline(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.LEASED)
    broker_driver.client.delete("oah:{0}:leases")
    broker_driver.ensure()
    assert [e.token for e in broker_driver.broker.expire(broker_driver.epoch, limit=9)] == [token]


def test_ensure_parked_notifies_owner(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.PARKED)
    placed = broker_driver.ensure(cls=ReadyClass.RESUME)
    assert (placed.place, placed.owner) == (Placement.PARKED, W1)
    assert broker_driver.claim(W1).sessions[0].ready_class is ReadyClass.RESUME


def test_ensure_held(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.HELD)
    assert broker_driver.ensure().place is Placement.READY
    assert broker_driver.client.zcard("oah:{0}:held") == 0


# hold


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY])
def test_hold_makes_session_unclaimable(broker_driver: BrokerDriver, place: Placement) -> None:
    put(broker_driver, place)
    assert broker_driver.hold() is Placement.HELD
    assert broker_driver.claim().sessions == ()


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_hold_leaves_an_owner_alone(broker_driver: BrokerDriver, place: Placement) -> None:
    token = put(broker_driver, place)
    assert broker_driver.hold() is place
    assert broker_driver.view().token == token


def test_hold_held_adds_reasons_and_takes_the_earlier_end(broker_driver: BrokerDriver) -> None:
    broker_driver.hold(S, HoldReason.BACKOFF, until=60 * SECOND)
    broker_driver.hold(S, HoldReason.PAUSED)
    assert broker_driver.client.hget("oah:{0}:session:s", "reasons") == b"backoff,paused"
    assert 0 < broker_driver.client.zscore("oah:{0}:held", S) < float("inf")
    broker_driver.hold(S, HoldReason.BACKOFF, until=10 * SECOND)
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).next_due_in <= 10 * SECOND  # type: ignore[operator]


def test_hold_replaces_expired_hold(broker_driver: BrokerDriver) -> None:
    broker_driver.hold(S, HoldReason.BACKOFF, until=SECOND)
    broker_driver.pass_time(2)
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).holds_ended == (S,)
    broker_driver.hold(S, HoldReason.PAUSED)
    assert broker_driver.client.hget("oah:{0}:session:s", "reasons") == b"paused"
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).holds_ended == ()


# claim


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.LEASED, Placement.PARKED, Placement.HELD])
def test_claim_takes_only_what_is_ready(broker_driver: BrokerDriver, place: Placement) -> None:
    put(broker_driver, place)
    assert broker_driver.claim(W2).sessions == ()
    assert broker_driver.claim(W1).sessions == ()
    assert broker_driver.place() is place


def test_claim_ready(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.READY)
    request = broker_driver.request()
    began = time.monotonic()
    claimed = broker_driver.claim(W1, request=request).sessions[0]
    assert (claimed.session_id, claimed.token, claimed.parked, claimed.ready_class) == (S, request, False, INTERACTIVE)
    view = broker_driver.view()
    assert (view.place, view.worker_id, view.token) == (Placement.LEASED, W1, request)
    assert view.life is not None
    assert (5 - (time.monotonic() - began)) * SECOND < view.life <= 6 * SECOND


def test_claim_skips_expired_parked_lease(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.PARKED)
    broker_driver.enqueue_run()
    broker_driver.pass_time(7)
    assert broker_driver.claim(W1).sessions == ()
    assert broker_driver.place() is Placement.PARKED


# renew


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY, Placement.HELD])
def test_renew_of_unowned_session_reports_lost(broker_driver: BrokerDriver, place: Placement) -> None:
    put(broker_driver, place)
    assert broker_driver.renew(W1, (S, "f" * 32)).states == (RenewalStatus.LOST,)
    assert broker_driver.place() is place


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_renew_extends(broker_driver: BrokerDriver, place: Placement) -> None:
    token = put(broker_driver, place)
    broker_driver.pass_time(2)
    before = broker_driver.view().life
    assert broker_driver.renew(W1, (S, token)).states == (RenewalStatus.EXTENDED,)
    life = broker_driver.view().life
    assert before is not None
    assert life is not None
    assert before < life <= LEASE


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_renew_never_extends_what_has_expired(broker_driver: BrokerDriver, place: Placement) -> None:
    token = put(broker_driver, place)
    broker_driver.pass_time(7)
    assert broker_driver.renew(W1, (S, token)).states == (RenewalStatus.EXPIRED,)
    assert [e.session_id for e in broker_driver.broker.expire(broker_driver.epoch, limit=9)] == [S]


def test_renew_with_another_token_or_worker_is_lost(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.LEASED)
    assert broker_driver.renew(W2, (S, token)).states == (RenewalStatus.LOST,)
    assert broker_driver.renew(W1, (S, "f" * 32)).states == (RenewalStatus.LOST,)
    assert broker_driver.view().token == token


def test_renew_releases_unlisted_leases(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.LEASED)
    reply = broker_driver.renew(W1, counter=2)
    assert (reply.states, reply.returned) == ((), (S,))
    assert broker_driver.place() is Placement.READY


def test_stale_renew_keeps_newer_claims(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.LEASED)  # claimed under counter 1
    assert broker_driver.renew(W1, counter=1).returned == ()
    assert broker_driver.place() is Placement.LEASED


def test_renew_leaves_pending_requests_alone(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.LEASED)
    assert broker_driver.renew(W1, pending=[ClaimToken(token)]).returned == ()
    assert broker_driver.place() is Placement.LEASED


def test_renew_releases_unlisted_parked_lease_only_if_agentless(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.PARKED)
    reply = broker_driver.renew(W1)
    assert (reply.returned, reply.unknown_sessions) == ((), (S,))
    assert broker_driver.place() is Placement.PARKED
    reply = broker_driver.renew(W1, agentless=[S])
    assert (reply.returned, reply.unknown_sessions) == ((S,), ())
    assert broker_driver.place() is Placement.READY


# restore


@pytest.mark.parametrize("parked", [False, True])
@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY, Placement.HELD])
def test_restore_recreates_lease(broker_driver: BrokerDriver, place: Placement, parked: bool) -> None:
    put(broker_driver, place)
    assert broker_driver.restore(S, W2, "a" * 32, parked=parked)
    view = broker_driver.view()
    assert (view.place, view.worker_id) == (Placement.PARKED if parked else Placement.LEASED, W2)
    # A run queued before the restore must still be found by the owner's free.
    after = broker_driver.free(S, "a" * 32, TargetPlacement.IDLE).place
    assert after is (Placement.READY if place is Placement.READY else Placement.IDLE)


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_restore_with_the_same_token_extends(broker_driver: BrokerDriver, place: Placement) -> None:
    token = put(broker_driver, place)
    broker_driver.pass_time(7)
    assert broker_driver.restore(S, W1, token, life=60 * SECOND)
    view = broker_driver.view()
    assert view.place is place
    assert view.life is not None
    assert 40 * SECOND < view.life <= 60 * SECOND
    assert broker_driver.restore(S, W1, token, life=20 * SECOND)
    assert broker_driver.view().life > 20 * SECOND  # type: ignore[operator]  # never shorter


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_restore_replaces_only_the_named_token(broker_driver: BrokerDriver, place: Placement) -> None:
    token = put(broker_driver, place)
    assert not broker_driver.restore(S, W2, "a" * 32)
    assert not broker_driver.restore(S, W2, "a" * 32, replaces=ClaimToken("b" * 32))
    assert broker_driver.view().token == token
    assert broker_driver.restore(S, W2, "a" * 32, replaces=ClaimToken(token))
    assert (broker_driver.view().worker_id, broker_driver.view().token) == (W2, "a" * 32)


# free


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY, Placement.HELD])
def test_free_of_unowned_session_returns_state(broker_driver: BrokerDriver, place: Placement) -> None:
    put(broker_driver, place)
    assert broker_driver.free(S, "f" * 32, TargetPlacement.READY, ready_class=INTERACTIVE).place is place


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
@pytest.mark.parametrize("target", list(TargetPlacement))
def test_free_moves_session_to_target(broker_driver: BrokerDriver, place: Placement, target: TargetPlacement) -> None:
    token = put(broker_driver, place)
    more = {"ready_class": BACKGROUND} if target is TargetPlacement.READY else {}
    if target is TargetPlacement.HELD:
        more = {"reasons": (HoldReason.BACKOFF,), "until_in": SECOND}
    freed = broker_driver.free(S, token, target, **more)
    assert freed.place is Placement(target.value)
    assert freed.owner is None
    if target is not TargetPlacement.PARKED:
        assert broker_driver.free(S, token, TargetPlacement.IDLE).place is Placement(
            target.value
        )  # Repeating it has no effect.


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_free_with_another_token_does_nothing(broker_driver: BrokerDriver, place: Placement) -> None:
    token = put(broker_driver, place)
    assert broker_driver.free(S, "f" * 32, TargetPlacement.IDLE).place is None
    assert (broker_driver.place(), broker_driver.view().token) == (place, token)


def test_free_to_parked_notifies_owner_of_pending_work(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.LEASED)
    broker_driver.enqueue_run()
    freed = broker_driver.free(S, token, TargetPlacement.PARKED)
    assert (freed.place, freed.owner) == (Placement.PARKED, W1)
    assert broker_driver.claim(W1).sessions[0].token == token
    freed = broker_driver.free(S, token, TargetPlacement.PARKED, ready_class=BACKGROUND)
    assert (freed.place, freed.owner) == (Placement.PARKED, W1)
    assert broker_driver.claim(W1).sessions[0].ready_class is BACKGROUND


def test_free_to_ready_uses_highest_pending_class(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.LEASED)
    broker_driver.enqueue_run(cls=INTERACTIVE)
    broker_driver.free(S, token, TargetPlacement.READY, ready_class=BACKGROUND)
    assert broker_driver.view().ready_class is INTERACTIVE


def test_free_to_suspect_stays_suspect(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.LEASED)
    broker_driver.enqueue_run(cls=INTERACTIVE)
    broker_driver.free(S, token, TargetPlacement.READY, ready_class=ReadyClass.SUSPECT)
    assert broker_driver.view().ready_class is ReadyClass.SUSPECT


def test_free_to_idle_with_pending_work_becomes_ready(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.PARKED)
    broker_driver.enqueue_run(cls=BACKGROUND)
    assert broker_driver.free(S, token, TargetPlacement.IDLE).place is Placement.READY
    assert broker_driver.view().ready_class is BACKGROUND


# release


def test_release_keeps_the_old_score(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take("a")
    broker_driver.enqueue_run("b")
    assert broker_driver.release("a", token).place is Placement.READY
    assert [c.session_id for c in broker_driver.claim(want=2).sessions] == ["a", "b"]


def test_release_into_a_class(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.LEASED)
    broker_driver.enqueue_run(cls=INTERACTIVE)
    broker_driver.release(S, token, ReadyClass.SUSPECT)
    assert broker_driver.view().ready_class is ReadyClass.SUSPECT


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.READY, Placement.HELD, Placement.PARKED])
def test_release_ignores_unleased_sessions(broker_driver: BrokerDriver, place: Placement) -> None:
    token = put(broker_driver, place)
    assert broker_driver.release(S, token or "f" * 32).place is place
    assert broker_driver.place() is place


def test_release_with_another_token(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.LEASED)
    assert broker_driver.release(S, "f" * 32).place is None
    assert broker_driver.place() is Placement.LEASED


# expire and recover


@pytest.mark.parametrize("place", [Placement.LEASED, Placement.PARKED])
def test_expire_lists_and_changes_nothing(broker_driver: BrokerDriver, place: Placement) -> None:
    token = put(broker_driver, place)
    assert broker_driver.broker.expire(broker_driver.epoch, limit=9) == []
    broker_driver.pass_time(8)
    for _ in range(2):
        (found,) = broker_driver.broker.expire(broker_driver.epoch, limit=9)
        assert (found.session_id, found.worker_id, found.token) == (S, W1, token)
        assert found.parked is (place is Placement.PARKED)
        assert SECOND < found.passed < 60 * SECOND
    assert broker_driver.place() is place


def test_expire_clamps_lease_after_clock_skew(broker_driver: BrokerDriver) -> None:
    """A lease granted while the clock was an hour ahead expires within one lease period."""
    broker_driver.take(S)
    key = "oah:{0}:leases"
    ahead = float(broker_driver.client.zscore(key, S)) + 3_600_000
    broker_driver.client.zadd(key, {S: ahead})
    assert broker_driver.broker.expire(broker_driver.epoch, limit=9) == []
    assert broker_driver.client.zscore(key, S) == ahead
    assert broker_driver.broker.expire(broker_driver.epoch, limit=9, lease=6 * SECOND) == []
    broker_driver.pass_time(8)
    assert [
        found.session_id for found in broker_driver.broker.expire(broker_driver.epoch, limit=9, lease=6 * SECOND)
    ] == [S]


def test_expire_is_bounded(broker_driver: BrokerDriver) -> None:
    for name in "abcde":
        broker_driver.take(name)
    broker_driver.pass_time(8)
    assert len(broker_driver.broker.expire(broker_driver.epoch, limit=3)) == 3


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.LEASED, Placement.PARKED])
@pytest.mark.parametrize("target", [TargetPlacement.READY, TargetPlacement.HELD, TargetPlacement.IDLE])
def test_recover_moves_session_to_target(
    broker_driver: BrokerDriver, place: Placement, target: TargetPlacement
) -> None:
    token = put(broker_driver, place)
    reasons = (HoldReason.BACKOFF,) if target is TargetPlacement.HELD else ()
    ready_class = ReadyClass.SUSPECT if target is TargetPlacement.READY else None
    freed = broker_driver.recover(S, token or "f" * 32, target, ready_class=ready_class, reasons=reasons)
    assert freed.place is Placement(target.value)
    assert broker_driver.broker.expire(broker_driver.epoch, limit=9) == []
    if target is TargetPlacement.READY:
        assert broker_driver.claim(W2).sessions[0].ready_class is ReadyClass.SUSPECT


@pytest.mark.parametrize("place", [Placement.READY, Placement.HELD])
def test_recover_ignores_ready_and_held_sessions(broker_driver: BrokerDriver, place: Placement) -> None:
    put(broker_driver, place)
    assert broker_driver.recover(S, "f" * 32, TargetPlacement.IDLE).place is place


def test_recover_with_another_token(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.LEASED)
    assert broker_driver.recover(S, "f" * 32, TargetPlacement.IDLE).place is None
    assert broker_driver.place() is Placement.LEASED


def test_recover_keeps_score_and_pending_work(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take("a")
    broker_driver.enqueue_run("b")
    broker_driver.enqueue_run("a", cls=BACKGROUND)
    assert broker_driver.recover("a", token, TargetPlacement.IDLE).place is Placement.READY
    assert broker_driver.view("a").ready_class is BACKGROUND
    token = broker_driver.claim(want=9, order=((LANE, BACKGROUND),)).sessions[0].token
    broker_driver.recover("a", token, TargetPlacement.READY, ready_class=INTERACTIVE)
    assert [c.session_id for c in broker_driver.claim(want=2).sessions] == ["a", "b"]


# cancel


@pytest.mark.parametrize("place", [Placement.IDLE, Placement.LEASED, Placement.HELD])
def test_cancel_changes_nothing(broker_driver: BrokerDriver, place: Placement) -> None:
    put(broker_driver, place)
    assert broker_driver.cancel() is place


def test_cancel_ready(broker_driver: BrokerDriver) -> None:
    put(broker_driver, Placement.READY)
    assert broker_driver.cancel() is Placement.IDLE
    assert broker_driver.claim().sessions == ()


def test_cancel_parked_clears_pending_work(broker_driver: BrokerDriver) -> None:
    token = put(broker_driver, Placement.PARKED)
    broker_driver.enqueue_run()
    assert broker_driver.cancel() is Placement.PARKED
    assert broker_driver.claim(W1).sessions == ()
    assert broker_driver.free(S, token, TargetPlacement.IDLE).place is Placement.IDLE
