"""Tests for claiming and releasing sessions, including warm and weighted agents."""

import threading
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import SessionId, WorkerId
from oah.core.model.runs.run import ReadyClass
from oah.core.model.sessions.session import HoldReason, Placement
from oah.core.policy.dispatch.claim_order import build_class_cycle, use_turns
from oah.core.policy.dispatch.heavy_runs import FIRST_WAIT_SECONDS
from oah.errors import InDoubt, Unavailable
from oah.ports.broker.protocol import ClaimedSession, ClaimReply, FreeRequest, FreeResult, TargetPlacement
from oah.ports.store.protocol import AlreadyActive, NothingEligible, RunTransitionResult, SessionHeld
from oah.worker.capacity.slots import Slots
from oah.worker.dispatch.claimer import HEAVY_POLL_SECONDS, Claimer
from oah.worker.rules import ProfileRules
from oah.worker.state.lease_table import LeasePhase, LeaseTable
from tests.support.clock import ManualClock
from tests.support.harnesses.claimer_harness import CALLED, ClaimerHarness, S, T, U
from tests.support.harnesses.worker_components import build, queued_session
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, WarmAgent, context, started

NEW = ClaimReply((ClaimedSession(S, U, False, ReadyClass.INTERACTIVE),), False, None, timedelta(0))
BACKGROUND = ReadyClass.BACKGROUND


def starting(act: Callable[[], object] = lambda: None) -> Callable[..., Any]:
    """Build a successful start response that first calls `act`."""

    def start(*args: Any) -> Any:
        act()
        return [started(S, T)]

    return start


def test_session_with_closing_agent_is_not_started() -> None:
    """The owner row is about to be deleted, so a run under the old token would lose its lease."""
    store = ScriptedStore(start=[starting()], drop_owner=[[RunTransitionResult(True, ReadyClass.INTERACTIVE)]])
    harness = ClaimerHarness(store=store)
    harness.agent._on_close = harness.claim
    harness.keeper.evict([S])
    assert harness.agent.closed == 1 and store.called("start") == 0
    harness.settler.step()
    assert harness.frees() == [FreeRequest(S, T, TargetPlacement.READY, ReadyClass.INTERACTIVE, priority=0)]
    assert len(harness.table) == 0


def test_wake_tokens_are_ignored_until_the_backlog_is_claimed() -> None:
    replies = [ClaimReply((), more_left, None, timedelta(0)) for more_left in (True, False)]
    harness, caught_up = ClaimerHarness(store=ScriptedStore(), claim=replies), []
    claimer = build(Claimer, harness.context, harness.table, harness.slots, on_caught_up=lambda: caught_up.append(1))
    claimer.step()
    assert (claimer.lanes(), claimer.pending(), caught_up) == ((), 0, [])
    claimer.step()
    assert (claimer.lanes(), claimer.pending(), caught_up) == (harness.context.serving.all_lanes, None, [1])


def test_agent_of_starting_session_is_not_closed() -> None:
    harness = ClaimerHarness(store=ScriptedStore(start=[starting(lambda: harness.keeper.evict([S]))]))
    harness.claim()
    assert harness.agent.closed == 0 and harness.phase is LeasePhase.RUNNING
    harness.keeper.evict([S])
    assert harness.agent.closed == 0 and harness.parked.take(S) is harness.agent


@pytest.mark.parametrize("late", [False, True], ids=["sql away", "too late"])
def test_released_warm_session_stays_ready(*, late: bool) -> None:
    """Otherwise the owner would not learn of the queued run until reconciliation."""

    def claim(*args: Any) -> ClaimReply:
        harness.clock.seconds += 60 if late else 0
        return CALLED

    harness = ClaimerHarness(store=ScriptedStore(start=[Unavailable("away")]), claim=[claim])
    harness.claim()
    assert harness.frees() == [FreeRequest(S, T, TargetPlacement.PARKED, ReadyClass.INTERACTIVE)]
    assert harness.phase is LeasePhase.PARKED


def test_uncommitted_in_doubt_start_leaves_session_ready() -> None:
    harness = ClaimerHarness(store=ScriptedStore(start=[InDoubt("cut")], resolve_in_doubt_start=[[NothingEligible(S)]]))
    harness.claim()
    assert harness.frees() == [FreeRequest(S, T, TargetPlacement.PARKED, ReadyClass.INTERACTIVE)]


def test_failed_park_is_retried_before_next_claim() -> None:
    """Otherwise the idle session's lease would be renewed forever and its runs would never be dispatched."""
    harness = ClaimerHarness(
        store=ScriptedStore(start=[[NothingEligible(S)]]),
        claim=[CALLED, ClaimReply((), False, None, timedelta(0))],
        free=[Unavailable("away"), Unavailable("still"), [FreeResult(Placement.PARKED)]],
    )
    harness.claim()
    assert harness.phase is LeasePhase.TAKEN and harness.claimer.pending() is not None
    for _ in range(2):
        harness.clock.seconds += 5
        harness.claimer.step()
    assert harness.redis.called("free") == 3 and harness.phase is LeasePhase.PARKED
    order = [name for name, _, _ in harness.redis.calls if name in ("claim", "free")]
    assert order == ["claim", "free", "free", "free", "claim"]
    harness.keeper.evict([S])
    assert harness.agent.closed == 1


def test_only_claimed_sessions_use_class_turns() -> None:
    taken = ClaimReply((ClaimedSession(SessionId("new"), U, False, BACKGROUND),), False, None, None)
    harness = ClaimerHarness(
        store=ScriptedStore(start=[[NothingEligible(S)]]),
        claim=[NOTHING, taken, NOTHING],
        free=[[FreeResult(Placement.IDLE)]],
    )
    for _ in range(3):
        harness.claim()
    cycle = build_class_cycle(harness.context.claim_rules)
    turns = [args[1].turns for name, args, _ in harness.redis.calls if name == "claim"]
    assert turns == [cycle, cycle, use_turns(cycle, [BACKGROUND])]


def test_claim_with_new_token_keeps_existing_ownership() -> None:
    """Redis lost the lease and granted it again. The SQL start response identifies the owner."""
    active = AlreadyActive(S, WorkerId("w.1"), T, True, timedelta(0))
    harness = ClaimerHarness(
        store=ScriptedStore(start=[[active]], get_owners=[[]]),
        claim=[NEW],
        restore=[[True]],
        release=[[FreeResult(Placement.READY)]],
    )
    harness.claim()
    assert harness.store.called("start") == 1
    assert harness.phase is LeasePhase.PARKED and harness.table.mark_view() == [(S, T)]


def test_unkillable_warm_agent_holds_session() -> None:
    """A second process tree must not start, so an operator has to intervene."""
    cordoned: list[str] = []
    after = RunTransitionResult(True, ReadyClass.INTERACTIVE, (HoldReason.UNKILLABLE,))
    harness = ClaimerHarness(WarmAgent(empty=False), store=ScriptedStore(hold_session=[None], drop_owner=[[after]]))
    harness.keeper.cordon = cordoned.append
    harness.keeper.evict([S])
    harness.settler.step()
    assert [name for name, _, _ in harness.store.calls] == ["hold_session", "drop_owner"]
    assert cordoned and harness.frees() == [
        FreeRequest(S, T, TargetPlacement.HELD, None, None, (HoldReason.UNKILLABLE,))
    ]


@pytest.mark.parametrize("cordoned", [True, False])
def test_cordoned_worker_hands_off_ready_warm_sessions(*, cordoned: bool) -> None:
    waiting = queued_session(S, lane=LIGHT)
    harness = ClaimerHarness(store=ScriptedStore(get_queued_sessions=[[waiting]]))
    harness.keeper.is_accepting = lambda: not cordoned
    harness.keeper()
    harness.clock.seconds += 2
    harness.keeper()
    assert harness.agent.closed == int(cordoned)


def test_agent_stays_warm_during_backoff() -> None:
    held = queued_session(S, holds=(HoldReason.BACKOFF,))
    harness = ClaimerHarness(store=ScriptedStore(get_queued_sessions=[[held]]))
    harness.keeper.is_accepting = lambda: False
    harness.keeper()
    harness.clock.seconds += 2
    harness.keeper()
    assert harness.agent.closed == 0


def test_held_warm_session_is_parked_until_hold_ends() -> None:
    """The worker keeps the live agent's session and passes the hold's expiry to Redis."""
    until = timedelta(seconds=9)
    harness = ClaimerHarness(
        store=ScriptedStore(start=[[SessionHeld(S, (HoldReason.BACKOFF,), until)]], get_queued_sessions=[[]])
    )
    harness.claim()
    assert harness.frees() == [FreeRequest(S, T, TargetPlacement.PARKED, None, until, (HoldReason.BACKOFF,))]
    assert harness.phase is LeasePhase.PARKED and harness.agent.closed == 0


LIGHT, HEAVY = Lane("default", "light"), Lane("default", "heavy")
NOTHING = ClaimReply((), False, None, timedelta(0))


def weighted_claimer(
    *replies: ClaimReply, slots: int = 8, clock: ManualClock | None = None, **parts: Any
) -> tuple[Claimer, Scripted, Slots]:
    """Build a claimer with lanes of weight 1 and 6. No claimed session can start."""
    redis = Scripted(
        claim=[*replies, NOTHING], free=[[FreeResult(Placement.READY)]], release=[[FreeResult(Placement.READY)]]
    )
    store = ScriptedStore(start=[[NothingEligible(S)]])
    of = context(
        store,
        redis,
        clock=clock,
        profile={"light": ProfileRules(), "heavy": ProfileRules(slot_weight=6)}.get,
        lanes=(LIGHT, HEAVY),
    )
    of = replace(of, rules=replace(of.rules, slots=slots))
    pool = Slots(slots, execute=lambda assignment: None, freed=lambda: None, crashed=lambda error: None)
    table = LeaseTable(lease=of.rules.lease, margin=of.rules.margin)
    return build(Claimer, of, table, pool, wake=lambda: None, **parts), redis, pool


def rounds(claimer: Claimer, redis: Scripted) -> list[tuple[set[Lane], int]]:
    """Send a hint and return the lanes and count of each resulting claim."""
    before = redis.called("claim")
    claimer.notify_work()
    for _ in range(10):
        if claimer.pending() != 0:
            break
        claimer.step()
    claim_requests = [args[1] for name, args, _ in redis.calls if name == "claim"][before:]
    return [({lane for lane, _ in each.order}, each.want) for each in claim_requests]


def test_one_claim_covers_all_slot_weights() -> None:
    claimer, redis, pool = weighted_claimer()
    pool.resize(5)
    assert rounds(claimer, redis) == [({LIGHT, HEAVY}, 5)]
    request = redis.calls[-1][1][1]
    assert (request.slots, request.weights) == (5, (("heavy", 6),))


def test_wake_tokens_of_a_lane_that_does_not_fit_are_left_to_others() -> None:
    claimer, _, pool = weighted_claimer()
    pool.resize(5)
    assert (claimer.new_run_capacity(), claimer.lanes()) == (5, (LIGHT,))
    pool.resize(0)
    assert (claimer.lanes(), claimer.pending()) == ((), None)


def test_lane_that_does_not_fit_restarts_the_listener_only_after_a_backlog() -> None:
    """Each restart causes a claim, so a restart after every claim would keep an idle worker busy."""
    caught_up: list[int] = []
    claimer, _, pool = weighted_claimer(replace(NOTHING, more_left=True), on_caught_up=lambda: caught_up.append(1))
    pool.resize(5)
    for _ in range(4):
        claimer.step()
    assert caught_up == [1]


def test_slots_are_kept_for_a_heavy_run_and_then_lent() -> None:
    too_heavy = replace(NOTHING, more_left=True, slots_needed=6)
    clock = ManualClock()
    claimer, redis, pool = weighted_claimer(too_heavy, too_heavy, replace(NOTHING, slots_needed=6), clock=clock)
    pool.resize(5)
    rounds(claimer, redis)
    for seconds in (HEAVY_POLL_SECONDS, FIRST_WAIT_SECONDS):
        assert (claimer.pending(), claimer.lanes()) == (HEAVY_POLL_SECONDS, ())
        clock.seconds += seconds
        claimer.step()
    assert [args[1].lends for name, args, _ in redis.calls if name == "claim"] == [False, False, True]
    assert (claimer.pending(), claimer.lanes()) == (None, (LIGHT,))
    pool.resize(8)
    claimer.slot_freed(skipping_lanes=False)
    assert claimer.pending() == 0


@pytest.mark.parametrize(("more_left", "want"), [(True, 2), (False, 1)])
def test_only_a_backlog_makes_the_next_claim_wait_for_a_short_run(more_left: bool, want: int, monkeypatch) -> None:
    monkeypatch.setattr("oah.worker.dispatch.claimer.STRAGGLER_SECONDS", 30)
    redis = Scripted(claim=[replace(NOTHING, more_left=more_left)])
    of = context(ScriptedStore(), redis)
    may_end = threading.Event()
    pool = Slots(2, execute=lambda assignment: may_end.wait(), freed=lambda: None, crashed=lambda error: None)
    table = LeaseTable(lease=of.rules.lease, margin=of.rules.margin)
    claimer = build(Claimer, replace(of, rules=replace(of.rules, slots=2)), table, pool, wake=lambda: None)
    claimer.step()
    pool.start()
    pool.assign(SimpleNamespace(fence=None))
    if more_left:
        threading.Timer(0.05, may_end.set).start()
    claimer.step()
    may_end.set()
    pool.resize(0)
    assert [args[1].want for name, args, _ in redis.calls if name == "claim"] == [2, want]


def test_backlog_beyond_capacity_is_reported() -> None:
    claimer, redis, pool = weighted_claimer(ClaimReply((), True, None, timedelta(0)))
    notifications: list[int] = []
    claimer.on_full = lambda: (notifications.append(1), pool.resize(0))  # type: ignore[assignment,func-returns-value]
    pool.resize(1)
    claimer.unsettled = lambda: 9 if redis.called("claim") else 0
    claimer.notify_work()
    claimer.step()
    assert notifications == [1]


def test_only_resumes_are_claimed_under_pressure() -> None:
    claimer, redis, _ = weighted_claimer()
    claimer.intake.under_pressure = True
    claimer.notify_work()
    assert (claimer.new_run_capacity(), claimer.lanes(), claimer.pending()) == (0, (), None)
    claimer._waiting._enqueued_at[S] = 0.0
    assert claimer.claim_capacity() == 1
    assert rounds(claimer, redis) == [(set(), 1)]
    request = redis.calls[-1][1][1]
    assert request.resumes_only
    claimer.intake.under_pressure = False
    assert claimer.new_run_capacity() == 8


def test_full_elastic_worker_requests_slots_on_hint() -> None:
    claimer, _, pool = weighted_claimer()
    notifications: list[int] = []
    claimer.on_full = lambda: notifications.append(1)
    pool.resize(0)
    claimer.notify_work()
    assert (claimer.lanes(), notifications) == ((), [])
    claimer.may_open = lambda: True
    claimer.notify_work()
    assert (claimer.lanes(), notifications, claimer.pending()) == ((LIGHT, HEAVY), [1], None)
    claimer._waiting._waiting = {SessionId(f"w{n}"): None for n in range(65)}  # type: ignore[misc]
    claimer.notify_work()
    assert (claimer.lanes(), notifications) == ((LIGHT, HEAVY), [1, 1]), "another workspace may need the slot"
    del notifications[1]
    claimer._waiting._waiting = {}
    claimer.intake.under_pressure = True
    claimer.notify_work()
    assert (claimer.lanes(), notifications) == ((), [1])
    claimer.intake.under_pressure = False
    pool.resize(1)
    claimer.notify_work()
    assert notifications == [1]


def test_memory_pressure_evicts_warm_agents_one_at_a_time() -> None:
    """Otherwise the worker would wait forever for memory held by its own idle agents."""
    store = ScriptedStore(drop_owner=[[RunTransitionResult(True, None)]], get_queued_sessions=[[]])
    harness = ClaimerHarness(store=store)
    other, second = SessionId("ses_2"), WarmAgent()
    harness.table.apply_claim(
        U, [ClaimedSession(other, U, False, ReadyClass.INTERACTIVE)], sent_at=harness.clock.seconds
    )
    harness.table.record_start(started(other, U), U, begun_at=harness.clock.seconds)
    harness.table.set_parked(other, U)
    harness.parked.put(other, U, second)
    short = SimpleNamespace(short_of_memory=False)
    harness.keeper.scaler = short  # type: ignore[assignment]
    closed = []
    for short.short_of_memory in (False, True, False, True, True):
        harness.keeper()
        closed.append((harness.agent.closed, second.closed))
    assert closed == [(0, 0), (1, 0), (1, 0), (1, 1), (1, 1)]
