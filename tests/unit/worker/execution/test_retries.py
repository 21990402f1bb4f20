"""Tests for retry planning and session placement after a failed attempt."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from oah.adapters.agents.profiles import load_profiles
from oah.adapters.sql.outcome_spool import SqliteOutcomeSpool
from oah.bootstrap.worker import build_profile_rules
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.run import Outcome, ReadyClass, Run, RunClass, RunError, RunStatus
from oah.core.model.sessions.session import HoldReason, Placement
from oah.core.policy.runs.retry import RetryRules
from oah.errors import Unavailable
from oah.ports.broker.protocol import FreeRequest, FreeResult, TargetPlacement
from oah.ports.store.protocol import RetryPlan, RunTransitionResult, Settlement
from oah.ports.store.types import DeferredRun
from oah.services.dispatch.settle import SettledSession, SettleRuns
from oah.settings import RetrySettings, Settings
from oah.worker.dispatch.settler import Settler
from oah.worker.execution.retries import RetryPlanner
from oah.worker.state.assignments import FinishedAttempt
from oah.worker.state.lease_table import LeasePhase, LeaseTable
from oah.worker.state.warm_agents import WarmAgents
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, WarmAgent, context, epochs, fence, started

SECOND = timedelta(seconds=1)
RULES = RetryRules(max_retries=2, initial=4 * SECOND, factor=2, jitter=0.5)
TIMESTAMP = datetime(2030, 1, 1, tzinfo=UTC)
F = fence()
RUN = Run(
    F.run_id, F.session_id, WorkspaceId("w"), 1, RunClass.INTERACTIVE, RunStatus.RUNNING, "x", TIMESTAMP, TIMESTAMP
)
BACKOFF = (HoldReason.BACKOFF,)


def failed(code: str = "exit_nonzero", status: RunStatus = RunStatus.FAILED) -> Settlement:
    return Settlement(F, Outcome(status, error=RunError(code, "why")))


def plan(run: Run, settlement: Settlement | None = None, **more: Any) -> RetryPlan | None:
    queried: list[str] = []
    planner = RetryPlanner(lambda profile: (queried.append(profile), RULES)[1], lambda: more.pop("chance", 0.0))
    found = planner(settlement or failed(), run, "shell", left=more.get("left"))
    assert queried == ["shell"]
    assert replace(found, retry=None) == (settlement or failed())
    return found.retry


def test_profile_retry_rules_apply_by_default() -> None:
    assert plan(RUN) == RetryPlan(4 * SECOND, 2)
    assert plan(replace(RUN, failed_attempts=1)) == RetryPlan(8 * SECOND, 2)
    assert plan(replace(RUN, failed_attempts=2)) is None
    assert plan(RUN, chance=1.0) == RetryPlan(2 * SECOND, 2)


def test_run_options_override_profile() -> None:
    assert plan(replace(RUN, max_retries=0)) is None
    assert plan(replace(RUN, max_retries=9, retry={"initial_seconds": 1}, failed_attempts=3)) == RetryPlan(
        8 * SECOND, 9
    )
    timed_out = failed("run_timeout", RunStatus.TIMED_OUT)
    assert plan(RUN, timed_out) is None
    assert plan(replace(RUN, retry={"on": ["run_timeout"]}), timed_out) == RetryPlan(4 * SECOND, 2)


def test_invalid_stored_options_fall_back_to_profile() -> None:
    assert plan(replace(RUN, retry={"on": ["worker_lost"], "tries": 3})) == RetryPlan(4 * SECOND, 2)


def test_no_retry_on_success_cancel_or_deadline() -> None:
    assert plan(RUN, Settlement(F, Outcome(RunStatus.COMPLETED))) is None
    assert plan(RUN, failed("cancelled", RunStatus.CANCELLED)) is None
    assert plan(RUN, left=4 * SECOND) is None
    assert plan(RUN, left=5 * SECOND) is not None


def test_retry_plan_is_persisted_with_outcome(tmp_path: Path) -> None:
    log = SqliteOutcomeSpool(tmp_path / "history.db")
    planned = replace(failed(), retry=RetryPlan(1.5 * SECOND, 2))
    planned = replace(planned, outcome=replace(planned.outcome, output_cut=True))
    log.save([planned])
    assert log.list_pending() == [planned]
    log.close()


# Session placement


def after(**more: Any) -> RunTransitionResult:
    return RunTransitionResult(True, ReadyClass.INTERACTIVE, event_number=4, status=RunStatus.QUEUED, **more)


def place(found: RunTransitionResult, *, parked: bool, **broker: Any) -> Scripted:
    redis = Scripted(free=[[FreeResult(Placement.HELD)]], hold=[[Placement.HELD]], **broker)
    store = ScriptedStore(get_queued_sessions=[[]])
    service = SettleRuns(store, redis, epochs(), context(store, redis).telemetry)  # type: ignore[arg-type]
    service.place([SettledSession(F.session_id, F.token, found, parked=parked)])
    return redis


def frees(redis: Scripted) -> list[FreeRequest]:
    return [free for name, args, _ in redis.calls if name == "free" for free in args[1]]


@pytest.mark.parametrize(("parked", "target"), [(False, TargetPlacement.HELD), (True, TargetPlacement.PARKED)])
def test_backoff_holds_or_parks_session(parked: bool, target: TargetPlacement) -> None:
    redis = place(after(held=BACKOFF, until_in=9 * SECOND), parked=parked)
    assert [(f.target, f.until_in, f.reasons) for f in frees(redis)] == [(target, 9 * SECOND, BACKOFF)]


def due() -> DeferredRun:
    lane = started(SessionId("ses_1"), F.token).session.lane
    return DeferredRun(F.session_id, F.run_id, lane, WorkspaceId("w"), ReadyClass.BACKGROUND, 9 * SECOND)


def test_deferred_retry_is_enqueued_as_delayed_run() -> None:
    redis = place(after(due=due()), parked=False, enqueue=[[]])
    assert [f.target for f in frees(redis)] == [TargetPlacement.READY]
    ((_, (_, [enqueue_request]), _),) = [call for call in redis.calls if call[0] == "enqueue"]
    assert (enqueue_request.run_id, enqueue_request.due_in, enqueue_request.ready_class) == (
        F.run_id,
        9 * SECOND,
        ReadyClass.BACKGROUND,
    )


def test_failed_retry_enqueue_still_frees_session() -> None:
    redis = place(after(due=due()), parked=False, enqueue=[Unavailable("away")])
    assert len(frees(redis)) == 1


def test_hold_is_rechecked_after_free() -> None:
    redis = Scripted(free=[[FreeResult(Placement.HELD)]])
    store = ScriptedStore(get_queued_sessions=[[]])
    service = SettleRuns(store, redis, epochs(), context(store, redis).telemetry)  # type: ignore[arg-type]
    service.place([SettledSession(F.session_id, F.token, after(held=BACKOFF))])
    assert store.called("get_queued_sessions") == 1
    service.place([SettledSession(F.session_id, F.token, after())])
    assert store.called("get_queued_sessions") == 1, "the hot path makes no query"


def test_the_agent_stays_warm_across_a_retry() -> None:
    redis = Scripted(free=[[FreeResult(Placement.PARKED)]], publish_event_hints=[None])
    store = ScriptedStore(settle=[[after(held=BACKOFF, until_in=SECOND)]], get_queued_sessions=[[]])
    of = context(store, redis)
    table = LeaseTable(lease=30 * SECOND, margin=5 * SECOND)
    parked = WarmAgents(capacity=2, idle=60 * SECOND, clock=of.clock, ended=lambda warm, *, empty: None)
    settler = build(Settler, of, table, parked, wake=lambda: None)
    begun = started(F.session_id, F.token)
    table.record_start(begun, F.token, begun_at=of.clock.boottime())
    agent = WarmAgent()
    settlement = replace(failed(), keep_owner=True, retry=RetryPlan(SECOND, 2))
    settler.queue_results(FinishedAttempt(settlement, ReadyClass.INTERACTIVE, 0.1, agent))
    settler.step()
    entry = table.get(F.session_id, F.token)
    assert entry is not None and entry.phase is LeasePhase.PARKED
    assert parked.take(F.session_id) is agent and agent.closed == 0
    assert [(f.target, f.reasons) for f in frees(redis)] == [(TargetPlacement.PARKED, BACKOFF)]


def test_profile_overrides_deployment_retry_settings(tmp_path: Path) -> None:
    (tmp_path / "mine.toml").write_text('name = "mine"\nkind = "noop"\n[retry]\nmax_retries = 5\n')
    settings = Settings(retry=RetrySettings(max_retries=1, initial_seconds=7, jitter=0))
    rules = build_profile_rules(settings, load_profiles(tmp_path))
    assert (rules("mine").retry.max_retries, rules("mine").retry.initial) == (5, 7 * SECOND)
    assert (rules("shell").retry.max_retries, rules("nobody knows").retry.jitter) == (1, 0.0)
