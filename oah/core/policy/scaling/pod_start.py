"""Tell a pool whose pods are starting from one whose pods cannot start, and store that with a scaling decision."""

from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from typing import Any

from oah.core.model.scaling.pods import NewWorkers, PodStart, StartStage

NODE_PATIENCE = timedelta(minutes=5)
"""How long a pod may wait for a node before it counts as unable to start. Adding a node takes a few minutes."""
START_PATIENCE = timedelta(minutes=15)
"""How long a pod on a node may take to start, which includes pulling its images."""
_PATIENCE = {
    StartStage.STARTING: START_PATIENCE,
    StartStage.UNSCHEDULED: NODE_PATIENCE,
    StartStage.FAILING: timedelta(0),
}
CANNOT_START = "pods_cannot_start"
_WORKLOAD_ABSENT = "workload_absent"
_STARTING = "starting"


def summarize_starts(starts: Iterable[PodStart], in_stage_for: Callable[[str], timedelta]) -> NewWorkers | None:
    """Return whether a pool's new pods can start, and the reason for the delay of the worst one.

    `in_stage_for` returns how long the named pod has been in its current stage. Returns None if all pods have started.
    """
    verdicts = [(in_stage_for(each.pod) >= _PATIENCE[each.stage], each.stage, each.reason, each.pod) for each in starts]
    if not verdicts:
        return None
    is_stuck, stage, reason, pod = max(verdicts)
    if is_stuck and stage is StartStage.STARTING:  # Its status has no cause, such as a missing volume.
        reason = f"{reason} for over {START_PATIENCE // timedelta(minutes=1)} minutes; see `kubectl describe pod {pod}`"
    return NewWorkers(can_start=not is_stuck, reason=reason)


def write_detail(detail: Mapping[str, Any], workers: NewWorkers | None) -> dict[str, Any]:
    """Return a decision's details with the given state of the pool's new workers."""
    others = {name: value for name, value in detail.items() if name != _STARTING}
    if workers is None:
        return others
    if workers.can_start:
        return {**others, _STARTING: workers.reason}
    return {**others, "code": CANNOT_START, "error": workers.reason}


def read_detail(detail: Mapping[str, Any]) -> NewWorkers | None:
    """Return the state of a pool's new workers from the details of its last decision."""
    if detail.get("code") in (CANNOT_START, _WORKLOAD_ABSENT):
        return NewWorkers(can_start=False, reason=str(detail.get("error")))
    if _STARTING in detail:
        return NewWorkers(can_start=True, reason=str(detail[_STARTING]))
    return None
