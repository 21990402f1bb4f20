"""A lost pod's problem names the pod, its node and its cure."""

import pytest

from oah.core.model.scaling.pods import Losses, LostPod, Obstacle
from oah.core.policy.monitoring.lost_pods import find_lost_pods


def find(cause, *, is_full=False):
    pod = LostPod("w-0", "n1", "data-w-0", Obstacle(cause))
    return list(find_lost_pods({"gpu": Losses((pod,), "oah", fill_maximum=is_full)}))


@pytest.mark.parametrize(
    ("cause", "cure"),
    [
        ("terminating", "`kubectl delete node n1`"),
        ("node_silent", "`kubectl delete node n1`"),
        ("worker_silent", "`kubectl drain n1 "),
        ("beside_silent", "`kubectl drain n1 "),
        ("volume_elsewhere", "`kubectl -n oah delete --wait=false pvc/data-w-0 pod/w-0`"),
        ("not_started", "waits to detach"),
    ],
)
def test_summary_has_the_cure_and_the_command_only_reads(cause, cure):
    [problem] = find(cause)
    assert (problem.culprit, problem.pool, cure in problem.summary) == ("w-0 on n1", "gpu", True)
    assert problem.commands == ("kubectl -n oah describe pod w-0",)


@pytest.mark.parametrize(
    ("cause", "is_full", "severities"),
    [
        ("leaving", False, []),
        ("leaving", True, ["warning"]),
        ("terminating", False, ["warning"]),
        ("terminating", True, ["error"]),
    ],
)
def test_problem_says_when_lost_pods_fill_the_maximum(cause, is_full, severities):
    found = find(cause, is_full=is_full)
    assert [(each.severity, "maximum" in each.summary) for each in found] == [(each, is_full) for each in severities]
