"""Tests for retry eligibility, backoff and option precedence."""

from dataclasses import replace
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.runs.retry import (
    MAX_RETRIES,
    MAX_RETRY_DELAY,
    NO_RETRY_OVERRIDES,
    NON_RETRYABLE_CODES,
    RetryOptions,
)
from oah.core.model.runs.retry_schema import parse_retry_options
from oah.core.model.runs.run import RunStatus
from oah.core.model.runs.timeout import TimeoutReason
from oah.core.policy.runs.retry import (
    ERROR_CODE_LABELS,
    OPT_IN_RETRY_CODES,
    GiveUp,
    Reason,
    Retry,
    RetryRules,
    RetryView,
    apply_retry_options,
    compute_retry_delay,
    decide,
    error_code_label,
    is_retryable,
)
from oah.errors import InvalidRequest

SECOND = timedelta(seconds=1)
durations = st.timedeltas(timedelta(0), MAX_RETRY_DELAY)
codes = st.sampled_from(
    ["exit_nonzero", "agent_exited", "own_code", *sorted(OPT_IN_RETRY_CODES), *sorted(NON_RETRYABLE_CODES)]
)
rules = st.builds(
    RetryRules,
    max_retries=st.integers(0, MAX_RETRIES),
    initial=durations,
    factor=st.floats(1, 1_000),
    maximum=durations,
    jitter=st.floats(0, 1),
    on=st.none() | st.frozensets(codes, max_size=4),
)
views = st.builds(
    RetryView,
    status=st.sampled_from(RunStatus),
    error_code=st.none() | codes,
    failed_attempts=st.integers(0, 2 * MAX_RETRIES),
    stopped=st.booleans(),
    left=st.none() | durations,
)
chances = st.floats(0, 1)


@given(views, rules, chances)
def test_retry_respects_limits_and_stop_requests(view: RetryView, of: RetryRules, chance: float) -> None:
    match decide(view, of, chance=chance):
        case Retry(delay=delay):
            assert timedelta(0) <= delay <= of.maximum
            assert view.status in (RunStatus.FAILED, RunStatus.TIMED_OUT)
            assert not view.stopped
            assert view.failed_attempts < of.max_retries
            assert view.left is None or delay < view.left
            assert view.error_code is not None and view.error_code not in NON_RETRYABLE_CODES
            assert of.on is None or view.error_code in of.on
        case GiveUp():
            pass


@given(rules, st.integers(0, 300), chances)
def test_backoff_grows_to_maximum(of: RetryRules, failures: int, chance: float) -> None:
    still = replace(of, jitter=0.0)
    assert (
        compute_retry_delay(failures, still, chance=chance)
        <= compute_retry_delay(failures + 1, still, chance=chance)
        <= of.maximum
    )
    assert compute_retry_delay(failures, of, chance=chance) <= compute_retry_delay(failures, still, chance=0.0)
    assert compute_retry_delay(failures, of, chance=1.0) <= compute_retry_delay(failures, of, chance=0.0)


@given(rules, chances)
def test_failing_run_starts_max_retries_plus_one_times(of: RetryRules, chance: float) -> None:
    of = replace(of, on=None)
    starts = 1
    view = RetryView(status=RunStatus.FAILED, error_code="exit_nonzero")
    while isinstance(decide(view, of, chance=chance), Retry):
        view = replace(view, failed_attempts=view.failed_attempts + 1)
        starts += 1
    assert starts == 1 + of.max_retries


@given(views, rules, chances)
def test_cancelled_is_never_retried(view: RetryView, of: RetryRules, chance: float) -> None:
    assert decide(replace(view, status=RunStatus.CANCELLED), of, chance=chance) == GiveUp(Reason.STOPPED)
    assert decide(replace(view, stopped=True), of, chance=chance) == GiveUp(Reason.STOPPED)


WILLING = RetryRules(max_retries=3, initial=2 * SECOND, factor=3, maximum=10 * SECOND, jitter=0.5)
FLAGS = {
    "exit_nonzero": (True, True),
    "agent_exited": (True, True),
    "agent_raised": (True, True),
    "agent_killed": (True, True),
    "agent_lost": (True, True),
    "agent_error": (True, True),
    "agent_not_ready": (True, True),
    "spawn_failed": (True, True),
    "a_profiles_own_code": (True, True),
    "run_timeout": (False, True),
    "idle_timeout": (False, True),
    "step_timeout": (False, True),
    "model_timeout": (False, True),
    "wait_timeout": (False, True),
    "input_rejected": (False, True),
    "option_unsupported": (False, True),
    "provider_quota": (False, True),
    "prompt_changed": (False, True),
    "usage_limit": (False, True),
    "budget_exhausted": (False, True),
    "limit_unenforceable": (False, True),
    "origin_mismatch": (False, True),
    "secret_bound": (False, True),
    "hosts_forbidden": (False, True),
    "cannot_continue": (False, True),
    "prompt_blocked": (False, True),
    "agent_stopped": (False, True),
    "input_too_large": (False, True),
    "spawn_too_large": (False, True),
    "provider_rate_limit": (True, True),
    "provider_unavailable": (True, True),
    "provider_authentication": (False, True),
    "provider_context_too_long": (False, True),
    "provider_error": (False, True),
    "start_timeout": (False, False),
    "deadline_exceeded": (False, False),
    "unknown_agent": (False, False),
    "agent_unkillable": (False, False),
    "worker_lost": (False, False),
    "host_lost": (False, False),
    "cancelled": (False, False),
}


@pytest.mark.parametrize("code", FLAGS)
def test_retryability_depends_on_error_code(code: str) -> None:
    by_default, when_named = FLAGS[code]
    assert is_retryable(code, WILLING) is by_default
    assert is_retryable(code, replace(WILLING, on=frozenset({code}))) is when_named
    assert not is_retryable(code, replace(WILLING, on=frozenset({"something_else"})))
    assert not is_retryable(code, replace(WILLING, on=frozenset()))


def test_retryability_cases_cover_all_timeouts() -> None:
    assert {reason.value for reason in TimeoutReason} <= FLAGS.keys()
    assert FLAGS.keys() >= NON_RETRYABLE_CODES | OPT_IN_RETRY_CODES


def test_backoff_matches_expected_values() -> None:
    assert [compute_retry_delay(n, WILLING, chance=0.0) for n in range(4)] == [
        2 * SECOND,
        6 * SECOND,
        10 * SECOND,
        10 * SECOND,
    ]
    assert compute_retry_delay(0, WILLING, chance=1.0) == SECOND


def test_reasons_for_giving_up() -> None:
    failed = RetryView(status=RunStatus.FAILED, error_code="exit_nonzero")
    assert decide(replace(failed, status=RunStatus.COMPLETED), WILLING, chance=0) == GiveUp(Reason.NOT_FAILED)
    assert decide(replace(failed, error_code=None), WILLING, chance=0) == GiveUp(Reason.NOT_RETRYABLE)
    assert decide(replace(failed, failed_attempts=3), WILLING, chance=0) == GiveUp(Reason.SPENT)
    assert decide(replace(failed, left=2 * SECOND), WILLING, chance=0) == GiveUp(Reason.DEADLINE)
    assert decide(replace(failed, left=2.1 * SECOND), WILLING, chance=0) == Retry(2 * SECOND)
    assert decide(failed, RetryRules(), chance=0) == GiveUp(Reason.SPENT), "retries are off by default"


def test_option_precedence_is_run_profile_deployment() -> None:
    profile = parse_retry_options({"max_retries": 2, "factor": 5, "on": ["exit_nonzero"]})
    run = parse_retry_options({"max_retries": 0, "jitter": 0})
    assert apply_retry_options(WILLING, profile) == replace(
        WILLING, max_retries=2, factor=5.0, on=frozenset({"exit_nonzero"})
    )
    both = apply_retry_options(WILLING, profile, run)
    assert (both.max_retries, both.factor, both.jitter) == (0, 5.0, 0.0)
    assert apply_retry_options(WILLING, NO_RETRY_OVERRIDES, RetryOptions()) == WILLING


@pytest.mark.parametrize(
    ("words", "expected_message"),
    [
        ({"max_retries": -1}, "max_retries"),
        ({"max_retries": MAX_RETRIES + 1}, "max_retries"),
        ({"max_retries": True}, "max_retries"),
        ({"max_retries": 1.5}, "max_retries"),
        ({"initial_seconds": -1}, "initial_seconds"),
        ({"max_seconds": float("inf")}, "max_seconds"),
        ({"max_seconds": 1e9}, "max_seconds"),
        ({"factor": 0.5}, "factor"),
        ({"factor": "2"}, "factor"),
        ({"jitter": 1.1}, "jitter"),
        ({"on": "exit_nonzero"}, "on"),
        ({"on": ["Not A Code"]}, "on"),
        ({"on": [3]}, "on"),
        ({"on": ["deadline_exceeded"]}, "never"),
        ({"on": ["x"] * 65}, "on"),
        ({"wait": 3}, "wait"),
    ],
)
def test_invalid_retry_option_is_named_in_error(words: dict[str, object], expected_message: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        parse_retry_options(words)
    assert expected_message in refused.value.message


def test_retry_options_are_parsed() -> None:
    options = parse_retry_options({"max_retries": 2, "initial_seconds": 0.5, "max_seconds": 60, "on": []})
    assert options == RetryOptions(max_retries=2, initial=SECOND / 2, maximum=60 * SECOND, on=frozenset())
    assert parse_retry_options({}) == NO_RETRY_OVERRIDES


def test_labels_are_a_closed_set() -> None:
    assert error_code_label("exit_nonzero") == "exit_nonzero"
    assert error_code_label("whatever a profile says") == error_code_label(None) == "other"
    assert "other" in ERROR_CODE_LABELS
