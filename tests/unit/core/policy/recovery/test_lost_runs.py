"""Tests for recovery decisions about orphaned runs."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.runs.run import RunStatus
from oah.core.policy.recovery.lost_runs import (
    Cancel,
    DropOwner,
    Fail,
    LostRunView,
    Override,
    Quarantine,
    RecoveryRules,
    Requeue,
    Source,
    Strategy,
    decide,
    parse_override,
    resolve,
    takes_last_attempt,
)

views = st.builds(LostRunView, st.none() | st.sampled_from(RunStatus), st.integers(0, 9), st.booleans())
rules = st.builds(RecoveryRules, st.sampled_from(Strategy), st.integers(0, 5))

RUNNING, WAITING = RunStatus.RUNNING, RunStatus.WAITING_TOOL
UNCOUNTED = Requeue("automatic_requeue", counted=False)


@pytest.mark.parametrize(
    ("view", "rule", "expected"),
    [
        (LostRunView(RUNNING), RecoveryRules(Strategy.FAIL), Fail("fail_closed")),
        (LostRunView(RUNNING), RecoveryRules(Strategy.REQUEUE_RUNNING), Requeue("automatic_requeue")),
        (LostRunView(RUNNING), RecoveryRules(Strategy.REQUEUE_ALL), Requeue("automatic_requeue")),
        (
            LostRunView(WAITING),
            RecoveryRules(Strategy.REQUEUE_RUNNING),
            Quarantine("waiting_tool_manual_resume_required"),
        ),
        (LostRunView(WAITING), RecoveryRules(Strategy.REQUEUE_ALL), Requeue("automatic_requeue")),
        (
            LostRunView(WAITING, awaits_agents=True),
            RecoveryRules(Strategy.REQUEUE_RUNNING),
            Requeue("automatic_requeue"),
        ),
        (LostRunView(RUNNING, 2), RecoveryRules(Strategy.REQUEUE_RUNNING, 3), Requeue("automatic_requeue")),
        (LostRunView(RUNNING, 3), RecoveryRules(Strategy.REQUEUE_RUNNING, 3), Quarantine("max_attempts_exhausted")),
        (LostRunView(RUNNING), RecoveryRules(Strategy.REQUEUE_RUNNING, 0), Quarantine("max_attempts_exhausted")),
        (LostRunView(RUNNING, 9), RecoveryRules(Strategy.FAIL, 3), Fail("fail_closed")),
        (
            LostRunView(RUNNING, 9, cancel_requested=True),
            RecoveryRules(Strategy.REQUEUE_ALL),
            Cancel("cancel_requested"),
        ),
        (LostRunView(RUNNING, 3, announced=True), RecoveryRules(Strategy.REQUEUE_RUNNING, 3), UNCOUNTED),
        (LostRunView(RUNNING, announced=True), RecoveryRules(Strategy.REQUEUE_RUNNING, 0), UNCOUNTED),
        (LostRunView(RUNNING, announced=True), RecoveryRules(Strategy.FAIL), Fail("fail_closed")),
        (LostRunView(WAITING, announced=True), RecoveryRules(Strategy.REQUEUE_ALL), UNCOUNTED),
        (
            LostRunView(WAITING, announced=True),
            RecoveryRules(Strategy.REQUEUE_RUNNING),
            Quarantine("waiting_tool_manual_resume_required"),
        ),
        (LostRunView(RUNNING, announced=True, uncounted_losses=19), RecoveryRules(Strategy.REQUEUE_RUNNING), UNCOUNTED),
        (
            LostRunView(RUNNING, announced=True, uncounted_losses=20),
            RecoveryRules(Strategy.REQUEUE_RUNNING),
            Requeue("automatic_requeue"),
        ),
        (LostRunView(None), RecoveryRules(Strategy.FAIL), DropOwner("no_active_run")),
        (
            LostRunView(RunStatus.COMPLETED, 9, cancel_requested=True),
            RecoveryRules(Strategy.FAIL),
            DropOwner("no_active_run"),
        ),
    ],
)
def test_decisions(view: LostRunView, rule: RecoveryRules, expected: object) -> None:
    assert decide(view, rule) == expected


@given(views, rules)
def test_cancel_request_takes_precedence(view: LostRunView, rule: RecoveryRules) -> None:
    cancelling = replace(view, cancel_requested=True)
    active = cancelling.status is not None and cancelling.status.active
    assert isinstance(decide(cancelling, rule), Cancel if active else DropOwner)


@given(views, rules)
def test_owner_without_active_run_is_dropped(view: LostRunView, rule: RecoveryRules) -> None:
    active = view.status is not None and view.status.active
    assert isinstance(decide(view, rule), DropOwner) != active


@given(rules, st.sampled_from([RUNNING, WAITING]))
def test_a_run_is_queued_again_at_most_max_attempts_times(rule: RecoveryRules, status: RunStatus) -> None:
    requeues = 0
    while isinstance(decide(LostRunView(status, requeues), rule), Requeue):
        requeues += 1
    assert requeues in (0, rule.max_attempts)


@given(views, rules)
def test_every_decision_is_valid_run_transition(view: LostRunView, rule: RecoveryRules) -> None:
    decision = decide(view, rule)
    if view.status is not None and not isinstance(decision, DropOwner):
        assert view.status in (RunStatus.RUNNING, RunStatus.WAITING_TOOL)
        assert isinstance(decision, Requeue | Fail | Quarantine | Cancel)


# Override precedence

overrides = st.builds(Override, st.none() | st.sampled_from(Strategy), st.none() | st.integers(0, 5))


@given(rules, overrides, overrides, overrides)
def test_most_specific_override_wins_per_field(
    deployment: RecoveryRules, run: Override, profile: Override, workspace: Override
) -> None:
    found = resolve(deployment, run=run, profile=profile, workspace=workspace)
    sources = [(Source.RUN, run), (Source.PROFILE, profile), (Source.WORKSPACE, workspace)]
    sources.append((Source.DEPLOYMENT, Override(deployment.strategy, deployment.max_attempts)))
    strategies = [(each.strategy, source) for source, each in sources if each.strategy is not None]
    attempts = [(each.max_attempts, source) for source, each in sources if each.max_attempts is not None]
    assert (found.rules.strategy, found.strategy_from) == strategies[0]
    assert (found.rules.max_attempts, found.max_attempts_from) == attempts[0]
    assert found.sources == {"strategy": found.strategy_from, "max_attempts": found.max_attempts_from}


@pytest.mark.parametrize("source", [Source.RUN, Source.PROFILE, Source.WORKSPACE, Source.CONVERSATION])
def test_attended_conversation_requeues_all_unless_a_strategy_is_set(source: Source) -> None:
    is_set = source is not Source.CONVERSATION
    overrides = {source.value: Override(Strategy.REQUEUE_RUNNING)} if is_set else {"run": Override(max_attempts=3)}
    found = resolve(RecoveryRules(Strategy.REQUEUE_RUNNING), is_attended=True, **overrides)
    assert found.rules == RecoveryRules(Strategy.REQUEUE_RUNNING if is_set else Strategy.REQUEUE_ALL)
    assert found.strategy_from is source


def test_empty_override_is_ignored_and_an_unknown_strategy_counts_as_fail() -> None:
    deployment = RecoveryRules(Strategy.REQUEUE_RUNNING, 3)
    assert resolve(deployment).rules == deployment
    assert parse_override(None, None) == Override()
    assert parse_override("of_a_later_release", None) == Override(Strategy.FAIL)
    assert parse_override("requeue_all", 0) == Override(Strategy.REQUEUE_ALL, 0)


@pytest.mark.parametrize(("losses", "expected"), [(1, False), (2, True), (3, False)])
def test_last_attempt_is_the_one_before_quarantine(losses: int, expected: bool) -> None:
    assert takes_last_attempt(LostRunView(RUNNING, losses), RecoveryRules(Strategy.REQUEUE_RUNNING, 3)) is expected
