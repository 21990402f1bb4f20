"""Test provider errors, usage arithmetic, budget periods and step tracking."""

from contextlib import closing
from datetime import datetime, timedelta

import pytest

from oah.adapters.sql.outcome_spool import SqliteOutcomeSpool
from oah.core.model.providers.budget import BudgetPeriod
from oah.core.model.providers.provider_error import ProviderError, classify_provider_error
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.core.model.runs.timeout import TimeoutReason
from oah.core.policy.runs import retry
from oah.core.policy.runs.step_tracker import MAX_VALUE_CHARACTERS, StepTracker
from oah.errors import Unavailable
from oah.ports.store.runs.results import AgentStep
from oah.ports.store.types import Settlement
from oah.ports.telemetry import NullTelemetry
from oah.worker.dispatch.activity_recorder import ActivityRecorder
from tests.support.mocks.worker_doubles import Scripted, fence


@pytest.mark.parametrize(
    ("message", "expected", "retried"),
    [
        ("API Error: 401 {}", ProviderError.AUTHENTICATION, False),
        ("status 400: API key not valid", ProviderError.AUTHENTICATION, False),
        ("exceeded retry limit, last status: 429", ProviderError.RATE_LIMIT, True),
        ("429 insufficient_quota", ProviderError.QUOTA, False),
        ("429 You have exhausted your daily quota on this model.", ProviderError.QUOTA, False),
        ("429 Server is temporarily limiting requests (not your usage limit)", ProviderError.RATE_LIMIT, True),
        ("stream disconnected before completion: reason: content_filter", ProviderError.OTHER, False),
        ("Selected model is at capacity.", ProviderError.UNAVAILABLE, True),
        ("HTTP 529", ProviderError.UNAVAILABLE, True),
        ("Could not connect to local model provider", ProviderError.UNAVAILABLE, True),
        ("connect ECONNREFUSED 127.0.0.1:401", ProviderError.UNAVAILABLE, True),
        ("prompt is too long: 401500 tokens", ProviderError.CONTEXT_TOO_LONG, False),
        ("unknown model m-500", ProviderError.OTHER, False),
    ],
)
def test_only_transient_provider_errors_are_retried(message, expected, retried):
    assert classify_provider_error(message) is expected
    assert retry.is_retryable(expected.value, retry.RetryRules()) is retried


def test_implausible_usage_becomes_unknown_but_zero_is_known():
    usage = Usage(input_tokens=-1, output_tokens=10**30, cached_tokens=0, cost_usd=float("nan")).sanitized()
    assert usage and usage + Usage() == Usage(cached_tokens=0)


@pytest.mark.parametrize(
    ("period", "at", "bounds"),
    [
        ("day", "2026-03-01T01:00+02:00", ["2026-02-28", "2026-03-01"]),
        ("week", "2026-01-04T23:59Z", ["2025-12-29", "2026-01-05"]),
        ("month", "2028-02-29T12:00Z", ["2028-02-01", "2028-03-01"]),
        ("month", "2026-12-01T00:00Z", ["2026-12-01", "2027-01-01"]),
    ],
)
def test_budget_periods_follow_the_utc_calendar(period, at, bounds):
    found = BudgetPeriod(period).bounds(datetime.fromisoformat(at))
    assert [each.isoformat() for each in found] == [f"{day}T00:00:00+00:00" for day in bounds]


def test_each_step_gets_one_start_and_one_end():
    steps, end = StepTracker(), StepReport("x", StepKind.TOOL, "Bash", StepOutcome.DENIED)
    assert [(each.call_id, each.outcome) for each in steps.report(end, 0)] == [("1", None), ("1", "denied")]
    assert steps.report(end, 0) == steps.report(StepReport("x", StepKind.TOOL), 0) == steps.end_turn() == []
    assert steps.report(end, 0)[0].call_id == "2"


@pytest.mark.parametrize(
    ("kind", "reason"), [(StepKind.TOOL, TimeoutReason.STEP), (StepKind.MODEL, TimeoutReason.MODEL)]
)
def test_step_timeout_excludes_the_wait_for_an_answer(kind, reason):
    steps, limit = StepTracker(), timedelta(seconds=10)
    steps.report(StepReport("slow", kind), 0)
    steps.restart_timers(100)
    steps.report(StepReport("other", StepKind.TOOL), 105)
    assert (steps.overdue(limit, 109), steps.overdue(None, 999), steps.overdue(limit, 110)) == (None, None, reason)
    assert [each.outcome for each in steps.end_turn()] == ["timed_out", "abandoned"]


def test_long_step_data_is_shortened_and_marked():
    (start,) = StepTracker().report(StepReport("x", StepKind.TOOL, data={"input": {"a": 1}, "output": "x" * 9999}), 0)
    assert start.data == {"input": {"a": 1}, "output": "x" * MAX_VALUE_CHARACTERS, "truncated": True}


def test_steps_survive_a_database_outage_in_order():
    store = Scripted(record=[Unavailable("down"), {}])
    recorder = ActivityRecorder(store, NullTelemetry())
    steps = [AgentStep(fence(), StepReport(str(number), StepKind.TOOL)) for number in range(150)]
    for step in steps:
        recorder.queue(step)
    with pytest.raises(Unavailable):
        recorder.flush(list)
    recorder.flush(list)
    assert [step for _, (batch,), _ in store.calls[1:] for step in batch] == steps


def test_report_survives_the_outcome_spool(tmp_path):
    report = RunReport(usage=Usage(input_tokens=1), source="acp", diff=DiffSummary(blob="b", files=1))
    settlement = Settlement(fence(), Outcome(RunStatus.COMPLETED, report=report, uploads_saved=True))
    with closing(SqliteOutcomeSpool(tmp_path / "history.db")) as spool:
        spool.save([settlement])
        assert spool.list_pending() == [settlement]
