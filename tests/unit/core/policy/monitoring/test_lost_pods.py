"""A lost pod's problem names the pod, its node and its cure."""

import pytest

from oah.core.model.scaling.pods import Losses, LostPod, Obstacle
from oah.core.policy.monitoring.lost_pods import find_lost_pods

DELETE = "which can also stall an upgrade. If the node is really off, run `kubectl delete node n1`"
DRAIN = "`kubectl drain n1 --ignore-daemonsets --delete-emptydir-data`"


def find(cause, *, is_full=False, node="n1"):
    pod = LostPod("w-0", node, "data-w-0", Obstacle(cause))
    return list(find_lost_pods({"gpu": Losses((pod,), "oah", fill_maximum=is_full)}))


@pytest.mark.parametrize(
    ("cause", "cure"),
    [
        ("terminating", f"it stays Terminating, {DELETE}"),
        ("node_silent", f"its node does not respond, {DELETE}"),
        ("worker_silent", DRAIN),
        ("beside_silent", DRAIN),
        (
            "volume_elsewhere",
            "`kubectl -n oah delete --wait=false pvc/data-w-0 pod/w-0`, which deletes its unsaved files",
        ),
        ("not_started", "waits to detach from a lost node"),
    ],
)
def test_summary_has_the_cure_and_the_command_only_reads(cause, cure):
    [problem] = find(cause)
    assert (problem.kind, problem.cause, problem.culprit, problem.pool) == ("lost_pod", cause, "w-0 on n1", "gpu")
    assert problem.summary.endswith(f"{cure}. The pool does not count it as capacity")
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


def test_leaving_pod_without_a_node():
    [problem] = find("leaving", is_full=True, node="")
    assert problem.summary.startswith("pod w-0 of pool gpu takes no runs: it is finishing its runs")
    assert problem.culprit == "w-0"


def test_summary_names_the_node_and_puts_the_harmless_cure_first():
    assert find("terminating")[0].summary.startswith("pod w-0 of pool gpu, on node n1, takes no runs")
    assert "Add a node in the volume's zone. If that zone is lost" in find("volume_elsewhere", node="")[0].summary
