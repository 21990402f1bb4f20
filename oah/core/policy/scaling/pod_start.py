"""Tell a pool whose pods are starting from one whose pods cannot start, and store that with a scaling decision."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from typing import Any

from oah.core.model.pods import NewWorkers, PodStart, StartStage

NODE_PATIENCE = timedelta(minutes=5)
"""How long a pod may wait for a node before it counts as unable to start. Adding a node takes a few minutes."""
CANNOT_START = "pods_cannot_start"
_WORKLOAD_ABSENT = "workload_absent"
_STARTING = "starting"


def summarize_starts(starts: Iterable[PodStart], unscheduled_for: Callable[[str], timedelta]) -> NewWorkers | None:
    """Describe a pool by its worst pod, or return None if all of its workers have started."""
    verdicts = [(_is_stuck(each, unscheduled_for), each.stage, each.reason) for each in starts]
    if not verdicts:
        return None
    is_stuck, _, reason = max(verdicts)
    return NewWorkers(can_start=not is_stuck, reason=reason)


def _is_stuck(start: PodStart, unscheduled_for: Callable[[str], timedelta]) -> bool:
    if start.stage is StartStage.UNSCHEDULED:
        return unscheduled_for(start.pod) >= NODE_PATIENCE
    return start.stage is StartStage.FAILING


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
