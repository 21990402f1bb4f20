"""Tests for turn outcomes and signal escalation."""

from datetime import timedelta

import pytest

from oah.core.dialogue.kill_escalation import EscalationStep, select_escalation_step
from oah.core.dialogue.outcome import TurnFacts, Verdict, determine_outcome
from oah.core.model.runs.timeout import TimeoutReason


@pytest.mark.parametrize(
    ("facts", "verdict", "code", "warm"),
    [
        (TurnFacts(status=0), Verdict.COMPLETED, None, True),
        (TurnFacts(status=3), Verdict.FAILED, "exit_nonzero", True),
        (TurnFacts(exited=True, exit_code=0), Verdict.COMPLETED, None, False),
        (TurnFacts(exited=True, exit_code=3), Verdict.FAILED, "exit_nonzero", False),
        (TurnFacts(exited=True, exit_code=-9), Verdict.FAILED, "agent_killed", False),
        (TurnFacts(exited=True), Verdict.FAILED, "agent_lost", False),
        (TurnFacts(status=130, cancelled=True), Verdict.CANCELLED, None, True),
        (TurnFacts(status=0, cancelled=True), Verdict.COMPLETED, None, True),
        (TurnFacts(status=0, cancelled=True, signalled=True), Verdict.CANCELLED, None, True),
        (TurnFacts(exited=True, exit_code=0, cancelled=True), Verdict.COMPLETED, None, False),
        (TurnFacts(exited=True, exit_code=0, cancelled=True, signalled=True), Verdict.CANCELLED, None, False),
        (TurnFacts(exited=True, exit_code=0, cancelled=True, killed=True), Verdict.CANCELLED, None, False),
        (TurnFacts(exited=True, exit_code=130, cancelled=True), Verdict.CANCELLED, None, False),
        (TurnFacts(cancelled=True, killed=True), Verdict.CANCELLED, None, False),
        (TurnFacts(timed_out=TimeoutReason.RUN, killed=True), Verdict.TIMED_OUT, "run_timeout", False),
        (TurnFacts(timed_out=TimeoutReason.RUN, killed=True, empty=False), Verdict.FAILED, "agent_unkillable", False),
        (TurnFacts(timed_out=TimeoutReason.RUN, cancelled=True, killed=True), Verdict.TIMED_OUT, "run_timeout", False),
        (TurnFacts(host_lost=True, exited=True, cancelled=True), Verdict.FAILED, "host_lost", False),
        (TurnFacts(fault=("agent_not_reading", "deaf"), killed=True), Verdict.FAILED, "agent_not_reading", False),
    ],
)
def test_first_matching_rule_determines_outcome(
    facts: TurnFacts, verdict: Verdict, code: str | None, warm: bool
) -> None:
    outcome = determine_outcome(facts)
    assert (outcome.verdict, outcome.error_code, outcome.keep_warm) == (verdict, code, warm)


def test_failure_uses_profile_code_and_program_message() -> None:
    outcome = determine_outcome(TurnFacts(status=1, message="ZeroDivisionError: x"), failed_code="agent_raised")
    assert (outcome.error_code, outcome.error_message, outcome.exit_code) == ("agent_raised", "ZeroDivisionError: x", 1)


def test_each_escalation_step_gets_its_grace_period() -> None:
    second = timedelta(seconds=1)

    def at(seconds: float) -> EscalationStep:
        return select_escalation_step(timedelta(seconds=seconds), key=second, interrupt=second, terminate=second)

    assert [at(elapsed) for elapsed in (0, 0.9, 1, 2, 3, 9)] == [
        EscalationStep.KEY,
        EscalationStep.KEY,
        EscalationStep.INTERRUPT,
        EscalationStep.TERMINATE,
        EscalationStep.KILL,
        EscalationStep.KILL,
    ]
