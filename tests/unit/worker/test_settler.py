"""The settler loses nothing, whatever the stores do."""

from __future__ import annotations

from datetime import timedelta

from oah.core.model.ids import WorkspaceId
from oah.core.model.lane import Lane
from oah.core.model.run import ReadyClass, RunStatus
from oah.core.model.session import Placement
from oah.errors import EpochMismatch, InDoubt, Unavailable
from oah.ports.broker.protocol import ClaimedSession, FreeRequest, FreeResult, TargetPlacement
from oah.ports.store.protocol import OutputChunk, OwnerRow, RecoveryAction
from oah.services.recovery.recover import RecoveryResult
from oah.worker.context import WorkerContext
from oah.worker.dispatch.settler import Settler
from oah.worker.state.assignments import OrphanedAttempt
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.warm_agents import WarmAgents
from tests.support.clock import StillClock
from tests.support.worker_doubles import (
    WORKER,
    Log,
    Scripted,
    ScriptedStore,
    context,
    fence,
    finished,
    refused,
    settled,
)

F = fence()


def broker(**answers: list[object]) -> Scripted:
    """A broker that frees."""
    return Scripted(**{"free": [[FreeResult(Placement.IDLE)]], "publish": [None], "ensure": [[]], **answers})


def settler(of: WorkerContext) -> tuple[Settler, LeaseTable]:
    """A settler whose table holds the session of ``F``."""
    table = LeaseTable(lease=timedelta(seconds=30), margin=timedelta(seconds=5))
    table.register_claim(F.token)
    table.apply_claim(F.token, [ClaimedSession(F.session_id, F.token, False, ReadyClass.INTERACTIVE)], sent_at=0.0)
    parked = WarmAgents(capacity=2, idle=timedelta(seconds=60), clock=of.clock, ended=lambda warm, *, empty: None)
    return Settler(of, table, parked, wake=lambda: None), table


def frees(double: Scripted) -> list[FreeRequest]:
    """What was freed, in order."""
    return [free for name, args, _ in double.calls if name == "free" for free in args[1]]


def test_sql_first_then_redis_then_it_is_forgotten() -> None:
    store, redis = ScriptedStore(settle=[[settled(waiting=ReadyClass.BACKGROUND)]]), broker()
    duty, table = settler(context(store, redis))
    duty.queue_results(finished(F))
    duty.step()
    assert frees(redis) == [FreeRequest(F.session_id, F.token, TargetPlacement.READY, ReadyClass.BACKGROUND)]
    assert duty.unsettled == 0 and len(table) == 0 and duty.pending() is None


def test_while_sql_is_away_the_outcome_is_on_the_disk_and_the_lease_is_kept() -> None:
    clock = StillClock()
    store, redis = ScriptedStore(settle=[Unavailable("away"), [settled()]], resolve_in_doubt_settle=[[]]), broker()
    of = context(store, redis, clock=clock)
    duty, table = settler(of)
    duty.queue_results(finished(F))
    duty.step()
    assert isinstance(of.outcomes, Log) and list(of.outcomes.rows) == [F]
    assert len(table) == 1 and duty.unsettled == 1 and frees(redis) == []
    wait = duty.pending()
    assert wait is not None and wait > 0
    clock.seconds += wait
    duty.step()
    assert of.outcomes.rows == {} and len(table) == 0 and len(frees(redis)) == 1


def test_an_outcome_is_not_lost_with_the_output_before_it() -> None:
    """What the agent has said goes first; when SQL does not take that, the end behind it waits, on the disk."""
    clock = StillClock()
    store = ScriptedStore(
        append_output=[Unavailable("away"), Unavailable("away"), [7]],
        settle=[lambda batch: [settled() for _ in batch]],
        resolve_in_doubt_settle=[[]],
    )
    of = context(store, broker(free=[lambda epoch, items: [FreeResult(Placement.IDLE) for _ in items]]), clock=clock)
    duty, table = settler(of)
    duty.queue_output(OutputChunk(F, "said"))
    duty.queue_results(finished(F))
    duty.step()
    assert isinstance(of.outcomes, Log) and list(of.outcomes.rows) == [F]
    other = fence(2)
    duty.queue_results(finished(other))
    assert list(of.outcomes.rows) == [F, other], "on the disk before its slot is free again"
    for _ in range(2):
        clock.seconds += 5
        duty.step()
    assert duty.unsettled == 0 and len(table) == 0 and of.outcomes.rows == {}
    settled_fences = [each.fence for name, args, _ in store.calls if name == "settle" for each in args[0]]
    assert settled_fences == [F, other]
    assert [name for name, _, _ in store.calls][-2:] == ["output", "settle"]


def test_a_full_disk_costs_the_safety_not_the_outcome() -> None:
    clock = StillClock()
    store = ScriptedStore(settle=[Unavailable("away"), [settled()]], resolve_in_doubt_settle=[[]])
    of = context(store, broker(), clock=clock, outcomes=Scripted(keep=[Unavailable("disk full")]))
    duty, table = settler(of)
    duty.queue_results(finished(F))
    duty.step()
    assert duty.unsettled == 1
    clock.seconds += 5
    duty.step()
    assert duty.unsettled == 0 and len(table) == 0


def test_in_doubt_is_looked_up_and_settled_again_only_if_it_did_not_happen() -> None:
    done = ScriptedStore(settle=[InDoubt("cut")], resolve_in_doubt_settle=[[settled()]])
    duty, _ = settler(context(done, broker()))
    duty.queue_results(finished(F))
    duty.step()
    assert done.called("settle") == 1 and duty.unsettled == 0

    undone = ScriptedStore(settle=[InDoubt("cut"), [settled()]], resolve_in_doubt_settle=[[refused(RunStatus.RUNNING)]])
    duty, _ = settler(context(undone, broker()))
    duty.queue_results(finished(F))
    duty.step()
    assert undone.called("settle") == 2 and duty.unsettled == 0


def test_a_commit_whose_answer_was_lost_twice_is_not_taken_for_a_refusal() -> None:
    clock = StillClock()
    store = ScriptedStore(
        settle=[InDoubt("cut"), [refused(RunStatus.COMPLETED)]],
        resolve_in_doubt_settle=[Unavailable("still away"), [settled()]],
    )
    redis = broker()
    duty, table = settler(context(store, redis, clock=clock))
    duty.queue_results(finished(F))
    duty.step()
    assert duty.unsettled == 1
    clock.seconds += 5
    duty.step()
    assert len(frees(redis)) == 1 and len(table) == 0


def test_what_the_fence_refuses_is_dropped_and_frees_nothing() -> None:
    store, redis = ScriptedStore(settle=[[refused()]]), broker()
    duty, table = settler(context(store, redis))
    duty.queue_results(finished(F))
    duty.step()
    assert frees(redis) == [] and len(table) == 0 and duty.unsettled == 0


def test_while_redis_is_away_the_session_waits_and_is_freed_later() -> None:
    clock = StillClock()
    store, redis = ScriptedStore(settle=[[settled()]]), broker(free=[Unavailable("away"), [FreeResult(Placement.IDLE)]])
    duty, table = settler(context(store, redis, clock=clock))
    duty.queue_results(finished(F))
    duty.step()
    assert duty.unsettled == 1 and len(table) == 1 and store.called("settle") == 1
    clock.seconds += 5
    duty.step()
    assert duty.unsettled == 0 and len(table) == 0 and store.called("settle") == 1


def test_another_epoch_is_read_and_freed_again() -> None:
    clock = StillClock()
    store, redis = (
        ScriptedStore(settle=[[settled()]]),
        broker(free=[EpochMismatch("other"), [FreeResult(Placement.IDLE)]]),
    )
    of = context(store, redis, clock=clock)
    duty, table = settler(of)
    duty.queue_results(finished(F))
    duty.step()
    assert of.epochs.called("refresh") == 1  # type: ignore[attr-defined]
    clock.seconds += 5
    duty.step()
    assert len(table) == 0


def owner(seen_at: str) -> OwnerRow:
    """The owner row of ``F`` as a look finds it."""
    return OwnerRow(
        session_id=F.session_id,
        worker_id=WORKER,
        token=F.token,
        parked=False,
        seen_at=seen_at,
        age=timedelta(0),
        lane=Lane("default", "noop"),
        workspace_id=WorkspaceId("w"),
        ready_class=None,
        run_id=F.run_id,
        run_status=RunStatus.RUNNING,
        attempt=1,
        recovery_attempts=0,
        cancel_requested=False,
    )


def test_a_mark_between_look_and_recovery_of_an_orphan_of_our_own_makes_us_look_again() -> None:
    """Otherwise it would wait for both witnesses to become stale, although its owner lives and knows."""
    first, second = owner("1"), owner("2")
    store = ScriptedStore(get_owners=[[first], [second], [second]])
    outcomes = ((first, False), (second, True))
    calls = iter([[RecoveryResult(row, RecoveryAction.REQUEUE, "host_lost", done)] for row, done in outcomes])
    of = context(store, broker(), recover=lambda rows, *, cause, by: next(calls))
    duty, table = settler(of)
    duty.queue_results(OrphanedAttempt(F, "host_lost"))
    duty.step()
    assert duty.unsettled == 1 and len(table) == 1
    duty.step()
    assert duty.unsettled == 0 and len(table) == 0
    assert next(calls, None) is None
