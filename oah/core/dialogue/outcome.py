"""Determine a run's outcome from how its turn ended."""

from dataclasses import dataclass
from enum import StrEnum

from oah.core.model.runs.timeout import TimeoutReason


class Verdict(StrEnum):
    """Terminal run statuses that a turn can produce."""

    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"
    TIMED_OUT = "timed_out"


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnFacts:
    """Observations about the end of a turn.

    Attributes:
        status: Exit status from the turn's end marker.
        exited: Whether the program exited.
        exit_code: The program's exit code, -N for signal N, or None if unknown.
        killed: Whether OAH killed the process tree.
        empty: Whether the killed tree was verified to be empty.
    """

    timed_out: TimeoutReason | None = None
    cancelled: bool = False
    signalled: bool = False
    """Whether cancellation escalated from the interrupt key to a signal."""
    status: int | None = None
    message: str = ""
    exited: bool = False
    exit_code: int | None = None
    host_lost: bool = False
    killed: bool = False
    empty: bool = True
    fault: tuple[str, str] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of a turn, and whether the agent can be kept warm."""

    verdict: Verdict
    error_code: str | None = None
    error_message: str | None = None
    exit_code: int | None = None
    keep_warm: bool = False


def determine_outcome(facts: TurnFacts, *, failed_code: str = "exit_nonzero") -> Outcome:
    """Determine the outcome of a turn.

    The order of precedence is: lost host, unkillable process tree, timeout, cancellation, driver error, the turn's
    status, and the program's exit code.
    """
    if facts.host_lost:
        return _build_failure("host_lost", "the process that owns the agent was lost; the agent was killed")
    if facts.killed and not facts.empty:
        return _build_failure("agent_unkillable", "the agent's processes could not be killed")
    if facts.timed_out is not None:
        error = facts.timed_out.error
        return Outcome(verdict=Verdict.TIMED_OUT, error_code=error.code, error_message=error.message)
    if facts.cancelled and not _finished_before_cancel(facts):
        warm = facts.status is not None and not facts.exited and not facts.killed
        return Outcome(verdict=Verdict.CANCELLED, exit_code=facts.status, keep_warm=warm)
    if facts.fault is not None:
        return _build_failure(*facts.fault)
    if facts.status is not None and not facts.exited:
        return _outcome_from_status(facts, failed_code)
    return _outcome_from_exit(facts)


def _finished_before_cancel(facts: TurnFacts) -> bool:
    """Return whether the turn succeeded before the interrupt key took effect.

    An interrupted turn has a nonzero status. Status 0 without a signal means that the turn ran in full, so it must not
    be reported as cancelled.
    """
    if facts.killed or facts.signalled:
        return False
    return facts.exit_code == 0 if facts.exited else facts.status == 0


def _outcome_from_status(facts: TurnFacts, failed_code: str) -> Outcome:
    status = facts.status
    if status == 0:
        return Outcome(verdict=Verdict.COMPLETED, exit_code=0, keep_warm=not facts.killed)
    return Outcome(
        verdict=Verdict.FAILED,
        error_code=failed_code,
        error_message=facts.message or f"exit status {status}",
        exit_code=status,
        keep_warm=not facts.killed,
    )


def _outcome_from_exit(facts: TurnFacts) -> Outcome:
    code = facts.exit_code
    if not facts.exited or code is None:
        return _build_failure("agent_lost", "the agent exited with an unknown status")
    if code == 0:
        return Outcome(verdict=Verdict.COMPLETED, exit_code=0)
    if code < 0:
        return _build_failure("agent_killed", f"the agent was killed by signal {-code}", exit_code=code)
    status = f"{code}: {facts.message}" if facts.message else code
    return _build_failure("exit_nonzero", f"exit status {status}", exit_code=code)


def _build_failure(code: str, message: str, *, exit_code: int | None = None) -> Outcome:
    return Outcome(verdict=Verdict.FAILED, error_code=code, error_message=message, exit_code=exit_code)
