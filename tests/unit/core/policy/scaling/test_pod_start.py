"""Whether a pool's new pods can start."""

from datetime import timedelta

import pytest

from oah.core.model.scaling.pods import NewWorkers, PodStart, StartStage
from oah.core.policy.scaling.pod_start import read_detail, summarize_starts, write_detail

CREATING = PodStart("a", StartStage.STARTING, "ContainerCreating")
NO_NODE = PodStart("b", StartStage.UNSCHEDULED, "Insufficient cpu")
NO_IMAGE = PodStart("c", StartStage.FAILING, "ErrImagePull")
STUCK = "ContainerCreating for over 15 minutes; see `kubectl describe pod a`"


@pytest.mark.parametrize(
    ("starts", "seconds", "expected"),
    [
        ([], 0, None),
        ([CREATING], 899, NewWorkers(can_start=True, reason=CREATING.reason)),
        ([CREATING], 900, NewWorkers(can_start=False, reason=STUCK)),
        ([CREATING, NO_NODE], 299, NewWorkers(can_start=True, reason=NO_NODE.reason)),
        ([CREATING, NO_NODE], 300, NewWorkers(can_start=False, reason=NO_NODE.reason)),
        ([NO_IMAGE, NO_NODE, CREATING], 0, NewWorkers(can_start=False, reason=NO_IMAGE.reason)),
    ],
)
def test_worst_pod_describes_the_pool(starts, seconds, expected):
    workers = summarize_starts(starts, lambda _: timedelta(seconds=seconds))
    assert workers == expected
    detail = write_detail({"size": 3, "starting": "earlier"}, workers)
    assert (read_detail(detail), detail["size"]) == (expected, 3)


@pytest.mark.parametrize(("code", "is_blocked"), [("workload_absent", True), ("rollout_in_progress", False)])
def test_only_a_missing_workload_among_the_targets_failures_blocks_new_workers(code, is_blocked):
    expected = NewWorkers(can_start=False, reason="why") if is_blocked else None
    assert read_detail({"code": code, "error": "why"}) == expected
