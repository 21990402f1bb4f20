"""Decide when a run with `after` may start. Such a run is a *dependent*, and the runs that it names are *predecessors*.

A dependent that waits holds no place in its session's order, and it can name only runs that already exist. No cycle is
therefore possible. The decision depends only on the stored state of the predecessors.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from oah.core.model.ids import RunId
from oah.core.model.runs.run import RunError, RunStatus


@dataclass(frozen=True, slots=True)
class Obstacle:
    """A predecessor that keeps a dependent from starting. `status` is None if it has been deleted."""

    run_id: RunId
    status: RunStatus | None

    @property
    def is_final(self) -> bool:
        """Whether waiting cannot remove the obstacle."""
        return self.status is None or self.status.terminal

    @property
    def error(self) -> RunError:
        """The error of a dependent that ends because of this obstacle."""
        return RunError("predecessor_failed", f"it needs run {self.run_id} ({self.status or 'deleted'})")


def count_as(status: RunStatus, *, is_voided: bool) -> RunStatus:
    """Return the status that a predecessor has for its dependents. A rollback has discarded a voided run's result."""
    return RunStatus.CANCELLED if is_voided and status is RunStatus.COMPLETED else status


def find_obstacle(
    after: Iterable[str], after_failure: str | None, statuses: Mapping[str, RunStatus]
) -> Obstacle | None:
    """Return the first predecessor that has failed, or else the first unfinished one, or None if the run may start."""
    unfinished = None
    for run_id in after:
        status = statuses.get(run_id)
        if status is RunStatus.COMPLETED:
            continue
        obstacle = Obstacle(RunId(run_id), status)
        if not obstacle.is_final:
            unfinished = unfinished or obstacle
        elif after_failure != "run":
            return obstacle
    return unfinished
