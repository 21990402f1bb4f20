"""Check that settling preserves outcomes through SQL, Redis and disk failures."""

from datetime import timedelta

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.run import ReadyClass, RunStatus
from oah.core.model.sessions.session import Placement
from oah.errors import EpochMismatch, InDoubt, Unavailable
from oah.ports.broker.protocol import ClaimedSession, FreeRequest, FreeResult, TargetPlacement
from oah.ports.store.protocol import OutputChunk, OwnerRow, RecoveryAction
from oah.services.recovery.recover import RecoveryResult
from oah.worker.context import WorkerContext
from oah.worker.dispatch.activity_recorder import BATCH_SIZE
from oah.worker.dispatch.settler import Settler
from oah.worker.state.assignments import OrphanedAttempt
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.warm_agents import WarmAgents
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import (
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
    """Build a fake broker whose `free` succeeds by default."""
    return Scripted(**{"free": [[FreeResult(Placement.IDLE)]], "publish": [None], "ensure": [[]], **answers})


def settler(of: WorkerContext) -> tuple[Settler, LeaseTable]:
    """Build a settler that owns the session of `F`."""
    table = LeaseTable(lease=timedelta(seconds=30), margin=timedelta(seconds=5))
    table.register_claim(F.token)
    table.apply_claim(F.token, [ClaimedSession(F.session_id, F.token, False, ReadyClass.INTERACTIVE)], sent_at=0.0)
    parked = WarmAgents(capacity=2, idle=timedelta(seconds=60), clock=of.clock, ended=lambda warm, *, empty: None)
    return build(Settler, of, table, parked, wake=lambda: None), table


def frees(double: Scripted) -> list[FreeRequest]:
    """Return the broker's free requests in order."""
    return [free for name, args, _ in double.calls if name == "free" for free in args[1]]


def test_settle_frees_session_and_drops_local_lease() -> None:
    store, redis = ScriptedStore(settle=[[settled(waiting=ReadyClass.BACKGROUND)]]), broker()
    duty, table = settler(context(store, redis))
    duty.queue_results(finished(F))
    duty.step()
    assert frees(redis) == [
        FreeRequest(F.session_id, F.token, TargetPlacement.READY, ReadyClass.BACKGROUND, priority=0)
    ]
    assert duty.unsettled == 0 and len(table) == 0 and duty.pending() is None


def test_sql_outage_spools_outcome_and_keeps_lease() -> None:
    clock = ManualClock()
    store, redis = ScriptedStore(settle=[Unavailable("away"), [settled()]], resolve_in_doubt_settle=[[]]), broker()
    telemetry = PrometheusTelemetry(process="test", version="0")
    of = context(store, redis, clock=clock, telemetry=telemetry)
    duty, table = settler(of)
    duty.queue_results(finished(F))
    duty.step()
    assert isinstance(of.outcomes, Log) and list(of.outcomes.rows) == [F]
    assert len(table) == 1 and duty.unsettled == 1 and frees(redis) == []
    assert telemetry.value("oah_outcomes_unsettled") == 1
    wait = duty.pending()
    assert wait is not None and wait > 0
    clock.seconds += wait
    duty.step()
    assert of.outcomes.rows == {} and len(table) == 0 and len(frees(redis)) == 1
    assert telemetry.value("oah_outcomes_unsettled") == 0


def test_result_does_not_overtake_a_backlog_of_output() -> None:
    store = ScriptedStore(record=[{}, {}], settle=[[settled()]])
    duty, _ = settler(context(store, broker(free=[[FreeResult(Placement.IDLE)]])))
    for number in range(BATCH_SIZE + 1):
        duty.queue_output(OutputChunk(F, str(number)))
    duty.queue_results(finished(F))
    duty.step()
    assert [name for name, _, _ in store.calls] == ["record", "record", "settle"]


def test_failed_output_write_does_not_lose_outcome() -> None:
    """Output is written first. While that fails, the outcome waits on disk."""
    clock = ManualClock()
    store = ScriptedStore(
        record=[Unavailable("away"), Unavailable("away"), {F.session_id: 7}],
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
    assert list(of.outcomes.rows) == [F, other], "the outcome is spooled before the slot is freed"
    for _ in range(2):
        clock.seconds += 5
        duty.step()
    assert duty.unsettled == 0 and len(table) == 0 and of.outcomes.rows == {}
    settled_fences = [each.fence for name, args, _ in store.calls if name == "settle" for each in args[0]]
    assert settled_fences == [F, other]
    assert [name for name, _, _ in store.calls][-2:] == ["record", "settle"]


def test_full_disk_keeps_outcome_in_memory() -> None:
    clock = ManualClock()
    store = ScriptedStore(settle=[Unavailable("away"), [settled()]], resolve_in_doubt_settle=[[]])
    of = context(store, broker(), clock=clock, outcomes=Scripted(save=[Unavailable("disk full")]))
    duty, table = settler(of)
    duty.queue_results(finished(F))
    duty.step()
    assert duty.unsettled == 1
    clock.seconds += 5
    duty.step()
    assert duty.unsettled == 0 and len(table) == 0


def test_in_doubt_settle_is_retried_only_if_uncommitted() -> None:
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


def test_lost_commit_reply_is_not_treated_as_fence_rejection() -> None:
    clock = ManualClock()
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


def test_fenced_outcome_is_dropped_without_free() -> None:
    store, redis = ScriptedStore(settle=[[refused()]]), broker()
    duty, table = settler(context(store, redis))
    duty.queue_results(finished(F))
    duty.step()
    assert frees(redis) == [] and len(table) == 0 and duty.unsettled == 0


def test_free_is_retried_after_redis_outage() -> None:
    clock = ManualClock()
    store, redis = ScriptedStore(settle=[[settled()]]), broker(free=[Unavailable("away"), [FreeResult(Placement.IDLE)]])
    duty, table = settler(context(store, redis, clock=clock))
    duty.queue_results(finished(F))
    duty.step()
    assert duty.unsettled == 1 and len(table) == 1 and store.called("settle") == 1
    clock.seconds += 5
    duty.step()
    assert duty.unsettled == 0 and len(table) == 0 and store.called("settle") == 1


def test_epoch_mismatch_refreshes_and_retries_free() -> None:
    clock = ManualClock()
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
    """Build the owner row for `F`."""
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


def test_own_orphan_recovery_retries_after_concurrent_mark() -> None:
    """Otherwise the run would wait for its Redis and SQL leases to expire although its owner is alive."""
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
