"""Log each failure, recovery, quarantine and requeue of a run, once its transaction has committed.

The process that commits a decision is the only one that logs it. A line never has a run's input or output.
"""

import logging
from dataclasses import dataclass

from oah.core.model.ids import WorkerId
from oah.core.model.runs.error_owners import Owner, get_fault
from oah.core.model.runs.run import Run

log = logging.getLogger("oah.runs")

_MAX_MESSAGE_CHARACTERS = 300


@dataclass(frozen=True, slots=True, kw_only=True)
class RunDecision:
    """A change of a run's status that an operator may need to trace.

    Attributes:
        run: The run before the change.
        decision: `failed`, `timed_out`, `quarantined`, `requeued`, or `cancelled` if a recovery has ended the run.
        strategy: The recovery strategy, or else `retry`, `manual`, `release` or `none`.
        reason: An error code, or the cause of a recovery or a requeue.
        message: The masked error message.
        is_recovery: Whether the run has lost its worker.
    """

    run: Run
    worker_id: WorkerId | None
    decision: str
    strategy: str = "none"
    reason: str
    message: str | None = None
    is_recovery: bool = False


def log_decision(decided: RunDecision, workspace_name: str) -> None:
    """Log a decision. A task's own failure omits the message, which may quote the task's output."""
    run = decided.run
    is_own = get_fault(decided.reason).owner is Owner.TASK
    fields = {
        "decision": decided.decision,
        "run": run.id,
        "attempt": run.attempt,
        "session": run.session_id,
        "workspace": run.workspace_id,
        "worker": decided.worker_id or "none",
        "strategy": decided.strategy,
        "reason": decided.reason,
        **({} if workspace_name == run.workspace_id else {"workspace_name": workspace_name}),
    }
    log.log(
        logging.INFO if is_own and not decided.is_recovery else logging.WARNING,
        "run %s, attempt %d, %s with %s%s",
        run.id,
        run.attempt,
        decided.decision.replace("_", " "),
        decided.reason,
        f": {decided.message[:_MAX_MESSAGE_CHARACTERS]!r}" if decided.message and not is_own else "",
        extra=fields,
    )
