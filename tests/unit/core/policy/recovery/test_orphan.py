"""Tests for orphan detection, which requires stale Redis and SQL leases, a settled epoch and steady clocks."""

from dataclasses import replace
from datetime import timedelta

from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.sessions.session import Placement
from oah.core.policy.recovery.orphan import Orphan, OrphanRules, OrphanView, Restore, Wait, evaluate_owner

LEASE = timedelta(seconds=6)
RULES = OrphanRules(LEASE)
seconds = st.floats(-20, 60).map(lambda each: timedelta(seconds=each))
ages = st.floats(0, 60).map(lambda each: timedelta(seconds=each))
views = st.builds(
    OrphanView,
    mark_age=ages,
    place=st.sampled_from(Placement),
    same_token=st.booleans(),
    life=st.none() | seconds,
    open_for=st.none() | ages,
    is_suspended=st.booleans(),
)

GONE = OrphanView(mark_age=LEASE, place=Placement.IDLE, same_token=False, life=None, open_for=LEASE, is_suspended=False)


def test_stale_redis_and_sql_confirmations_mean_orphan() -> None:
    assert evaluate_owner(GONE, RULES) == Orphan()
    assert (
        evaluate_owner(replace(GONE, place=Placement.LEASED, same_token=True, life=timedelta(seconds=-1)), RULES)
        == Orphan()
    )


def test_each_condition_alone_keeps_the_owner() -> None:
    second = timedelta(seconds=1)
    assert evaluate_owner(replace(GONE, place=Placement.PARKED, same_token=True, life=second), RULES) == Wait("leased")
    assert evaluate_owner(replace(GONE, mark_age=LEASE - second), RULES) == Restore(second)
    assert evaluate_owner(replace(GONE, open_for=LEASE - second), RULES) == Wait("shard_young")
    assert evaluate_owner(replace(GONE, open_for=None), RULES) == Wait("shard_young")
    assert evaluate_owner(replace(GONE, is_suspended=True), RULES) == Wait("on_hold")


def test_lease_with_other_token_does_not_confirm_owner() -> None:
    other = replace(GONE, place=Placement.LEASED, same_token=False, life=LEASE)
    assert evaluate_owner(other, RULES) == Orphan()


@given(views)
def test_orphan_never_has_live_lease_confirmation(view: OrphanView) -> None:
    decision = evaluate_owner(view, RULES)
    witnessed = view.place in (Placement.LEASED, Placement.PARKED) and view.same_token
    if isinstance(decision, Orphan):
        assert view.mark_age >= LEASE
        assert not (witnessed and view.life is not None and view.life > timedelta(0))
        assert view.open_for is not None
        assert view.open_for >= LEASE
        assert not view.is_suspended


@given(views)
def test_restored_lease_expires_with_sql_mark(view: OrphanView) -> None:
    decision = evaluate_owner(view, RULES)
    if isinstance(decision, Restore):
        assert timedelta(0) < decision.life
        assert view.mark_age + decision.life == LEASE
