"""Test the storage of usage, budgets, agent steps and uploads."""

import time
from dataclasses import replace
from datetime import date, timedelta

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import SessionId
from oah.core.model.providers.budget import Budget, BudgetPeriod
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.core.model.storage.session_file import Upload
from oah.errors import Conflict, PayloadTooLarge
from oah.ports.store.dispatch.pauses import SessionPaused
from oah.ports.store.protocol import RetryPlan, Settlement
from oah.ports.store.runs.results import AgentStep
from tests.support.harnesses.store_driver import StoreDriver, fence_of

S1, S2 = SessionId("s1"), SessionId("s2")
USAGE = Usage(input_tokens=10, output_tokens=5)


def complete_run(store_driver: StoreDriver, report: RunReport) -> Settlement:
    store_driver.submit()
    settlement = Settlement(fence_of(store_driver.start()), Outcome(RunStatus.COMPLETED, report=report))
    assert store_driver.store.attempts.settle([settlement])[0].applied
    return settlement


def test_usage_adds_up_once_and_unknown_values_stay_null(store_driver: StoreDriver) -> None:
    report = RunReport(usage=USAGE, source="hook", diff=DiffSummary(blob="b", files=1))
    first = complete_run(store_driver, report)
    assert not store_driver.store.attempts.settle([first])[0].applied
    complete_run(store_driver, RunReport(usage=Usage(input_tokens=2**33, cost_usd=0.25)))
    silent = complete_run(store_driver, RunReport())

    total = Usage(input_tokens=2**33 + 10, output_tokens=5, cached_tokens=None, cost_usd=0.25, unpriced_tokens=15)
    assert store_driver.run(first.fence.run_id).report == report
    assert store_driver.run(silent.fence.run_id).report.usage == Usage()
    assert store_driver.store.sessions.get_session(S1, None).usage == total
    assert store_driver.store.usage.usage_by_agent(DEFAULT_WORKSPACE) == {"shell": total}
    assert store_driver.store.usage.usage_by_agent(DEFAULT_WORKSPACE, until=date(2020, 1, 1)) == {}
    store_driver.audit()


def test_usage_of_a_retried_attempt_counts(store_driver: StoreDriver) -> None:
    run = store_driver.submit()
    outcome = Outcome(RunStatus.FAILED, report=RunReport(usage=USAGE))
    store_driver.store.attempts.settle(
        [Settlement(fence_of(store_driver.start()), outcome, retry=RetryPlan(timedelta(0), 1))]
    )
    store_driver.behind.query("UPDATE sessions SET holds = '{}', held = 0")
    store_driver.store.attempts.settle([Settlement(fence_of(store_driver.start()), outcome)])
    assert store_driver.run(run.id).report.usage == Usage(input_tokens=20, output_tokens=10)


@pytest.mark.parametrize("limit", [{"max_tokens": 30}, {"max_cost_usd": 1.0}])
@pytest.mark.parametrize("release", ["raised", "removed", "period_ended"])
def test_exhausted_budget_holds_new_runs(store_driver: StoreDriver, limit: dict, release: str) -> None:
    store, budget = store_driver.store, Budget(BudgetPeriod.MONTH, **limit)
    store.usage.set_budget(DEFAULT_WORKSPACE, budget, by="admin")
    for _ in range(2):
        complete_run(store_driver, RunReport(usage=replace(USAGE, cost_usd=0.5)))
    held = store_driver.submit()
    status = store.usage.get_budget(DEFAULT_WORKSPACE)
    assert status is not None and status.exhausted
    assert store_driver.try_start(store_driver.claim()) == [SessionPaused(S1)]
    assert store.pauses.list_over_budget() == [DEFAULT_WORKSPACE]
    assert store.wait_reasons.get_wait_details([held.id])[held.id].over_budget_until == status.resets_at

    if release == "period_ended":
        store_driver.behind.query("UPDATE budgets SET exhausted_until = (SELECT min(created_at) FROM runs)")
    else:
        raised = Budget(BudgetPeriod.MONTH, 31, 1.5) if release == "raised" else None
        store.usage.set_budget(DEFAULT_WORKSPACE, raised, by="admin")
    assert store.pauses.list_over_budget() == []
    assert store_driver.start().run.id == held.id


def test_agent_steps_are_idempotent_sanitized_and_fenced(store_driver: StoreDriver) -> None:
    run = store_driver.submit()
    fence = fence_of(store_driver.start())
    start = StepReport("1", StepKind.TOOL, "Bash\0", data={"input": ["\0", float("nan")]})
    end = StepReport("1", StepKind.TOOL, outcome=StepOutcome.DENIED, data={"error": "no"})
    batch = [AgentStep(fence, start), AgentStep(fence, end)]
    assert store_driver.store.agent_steps.record(batch) == {S1: 4}
    assert store_driver.store.agent_steps.record(batch) == {}
    store_driver.settle(fence)
    assert store_driver.store.agent_steps.record([AgentStep(fence, replace(start, call_id="2"))]) == {}

    (step,) = store_driver.store.runs.list_steps(run.id)
    assert (step.name, step.outcome, step.data) == ("Bash\ufffd", "denied", {"input": ["\ufffd", None], "error": "no"})
    assert store_driver.events()[2:] == ["run.step_started", "run.step_finished", "run.completed"]
    store_driver.audit()


@pytest.mark.parametrize("batch_size", [1, 2])
def test_repeated_start_updates_the_data_of_an_open_step_without_an_event(store_driver, batch_size):
    run = store_driver.submit()
    fence = fence_of(store_driver.start())
    record, list_steps = store_driver.store.agent_steps.record, store_driver.store.runs.list_steps
    starts = [AgentStep(fence, StepReport("1", StepKind.TOOL, "ship", data={"input": each})) for each in ("", "7")]
    record(starts[:batch_size])
    assert record(starts) == {}
    assert [(step.outcome, step.data) for step in list_steps(run.id)] == [(None, {"input": "7"})]

    record([AgentStep(fence, StepReport("1", StepKind.TOOL, outcome=StepOutcome.COMPLETED)), starts[0]])
    assert [(step.outcome, step.data) for step in list_steps(run.id)] == [("completed", {"input": "7"})]
    assert store_driver.events()[2:] == ["run.step_started", "run.step_finished"]


def test_one_batch_keeps_the_steps_of_two_runs_apart(store_driver: StoreDriver) -> None:
    store_driver.session(S2)
    runs = [store_driver.submit(session) for session in (S1, S2)]
    first, second = (fence_of(store_driver.start(session)) for session in (S1, S2))
    start = StepReport("1", StepKind.TOOL, "ls", data={"input": "."})
    end = StepReport("1", StepKind.TOOL, outcome=StepOutcome.FAILED, data={"error": "no"})
    record = store_driver.store.agent_steps.record
    assert record([AgentStep(first, start), AgentStep(second, start)]) == {S1: 3, S2: 3}
    batch = [AgentStep(second, end), AgentStep(first, replace(start, call_id="2")), AgentStep(second, end)]
    assert record([*batch, AgentStep(first, replace(end, call_id="2"))]) == {S1: 5, S2: 4}

    failed = ("ls", "failed", {"input": ".", "error": "no"})
    assert [
        [(step.number, step.name, step.outcome, step.data) for step in store_driver.store.runs.list_steps(run.id)]
        for run in runs
    ] == [[(1, "ls", None, {"input": "."}), (2, *failed)], [(1, *failed)]]


def test_uploads_are_kept_until_their_attempt_is_settled(store_driver: StoreDriver) -> None:
    uploads = store_driver.store.uploads
    uploads.add(S1, Upload("a", b"\0\xff"))
    uploads.add(S1, Upload("b", b"old"))
    store_driver.submit()
    start = store_driver.start()
    assert start.session.has_uploads
    taken = uploads.missing_from(S1, "disk-1")
    uploads.add(S1, Upload("b", b"newer"))
    uploads.mark_written(S1, list(taken), "disk-1")
    assert uploads.pending_sizes(S1) == {"b": 5}
    assert list(uploads.missing_from(S1, "disk-2").values()) == [Upload("a", b"\0\xff"), Upload("b", b"newer")]

    store_driver.store.attempts.settle([Settlement(fence_of(start), Outcome(RunStatus.COMPLETED, uploads_saved=True))])
    assert list(uploads.missing_from(S1, "disk-2").values()) == [Upload("b", b"newer")]
    assert uploads.discard(S1) == 1
    assert not store_driver.store.sessions.get_session(S1, None).has_uploads


def test_rejected_upload_keeps_the_earlier_one(store_driver: StoreDriver) -> None:
    uploads = store_driver.store.uploads
    uploads.add(S1, Upload("a/b", b"kept"))
    for path in ("a", "a/b/c"):
        with pytest.raises(Conflict, match="conflicts with the pending upload"):
            uploads.add(S1, Upload(path, b""))
    with pytest.raises(PayloadTooLarge):
        uploads.add(S1, Upload("a/b", bytes(65 << 20)))
    assert uploads.read_pending(S1, "a/b") == Upload("a/b", b"kept")


@pytest.mark.parametrize("usage", [Usage(), USAGE])
def test_warning_with_unstorable_text_is_sanitized(store_driver: StoreDriver, usage: Usage) -> None:
    settlement = complete_run(store_driver, RunReport(usage=usage, warnings=("a\0", "b\ud800")))
    assert store_driver.run(settlement.fence.run_id).report.warnings == ("a\ufffd", "b\ufffd")


@pytest.mark.parametrize("batch_size", [1, 2])
@pytest.mark.parametrize(("start_age", "end_age", "hours"), [(3, 1, 2), (1, 1, 0), (1, 2, 0)])
def test_delayed_step_keeps_its_times_and_never_ends_before_it_starts(
    store_driver, batch_size, start_age, end_age, hours
):
    run = store_driver.submit()
    fence = fence_of(store_driver.start())
    steps = [
        AgentStep(fence, StepReport("1", StepKind.TOOL, "Bash", outcome), time.monotonic() - age * 3600)
        for outcome, age in ((None, start_age), (StepOutcome.COMPLETED, end_age))
    ]
    store_driver.store.agent_steps.record(steps[:batch_size])
    store_driver.store.agent_steps.record(steps)
    (step,) = store_driver.store.runs.list_steps(run.id)
    assert round((run.created_at - step.at) / timedelta(hours=1)) == start_age
    assert round((step.ended_at - step.at) / timedelta(hours=1)) == hours
    assert step.ended_at >= step.at
