"""Describe the lost pods of scaled pools as problems."""

import shlex
from collections.abc import Iterator, Mapping
from typing import assert_never

from oah.core.model.fleet.problem import DetectedProblem, ProblemKind, Severity
from oah.core.model.scaling.pods import Losses, LostPod, Obstacle

_FULL = "Such pods fill the pool's maximum, so it lacks workers until they are gone or the maximum is raised"


def find_lost_pods(losses: Mapping[str, Losses]) -> Iterator[DetectedProblem]:
    """Yield a problem for each lost pod. One that is only finishing its runs counts if it can have no substitute."""
    for pool, found in losses.items():
        for pod in (each for each in found.pods if found.fill_maximum or each.cause is not Obstacle.LEAVING):
            place = f", on node {pod.node}," if pod.node else ""
            effect = _FULL if found.fill_maximum else "The pool does not count it as capacity"
            is_error = found.fill_maximum and pod.cause is not Obstacle.LEAVING
            yield DetectedProblem(
                kind=ProblemKind.LOST_POD,
                cause=pod.cause.value,
                culprit=f"{pod.name} on {pod.node}" if pod.node else pod.name,
                pool=pool,
                summary=(
                    f"pod {pod.name} of pool {pool}{place} takes no runs: {_explain(pod, found.namespace)}. {effect}"
                ),
                commands=(_format_kubectl("-n", found.namespace, "describe", "pod", pod.name),),
                checks={ProblemKind.LOST_POD.value: Severity.ERROR if is_error else Severity.WARNING},
            )


def _explain(pod: LostPod, namespace: str) -> str:
    """Return a pod's cause and its cure. A cure that is safe only under a condition is never a command to paste."""
    match pod.cause:
        case Obstacle.LEAVING:
            return "it is finishing its runs, or is being replaced after that"
        case Obstacle.TERMINATING | Obstacle.NODE_SILENT:
            state = "it stays Terminating" if pod.cause is Obstacle.TERMINATING else "its node does not respond"
            cure = _format_kubectl("delete", "node", pod.node)
            return f"{state}, which can also stall an upgrade. If the node is really off, run `{cure}`"
        case Obstacle.WORKER_SILENT | Obstacle.BESIDE_SILENT:
            cure = _format_kubectl("drain", pod.node, "--ignore-daemonsets", "--delete-emptydir-data")
            return f"its worker does not report. If the node cannot reach the stores, run `{cure}`"
        case Obstacle.VOLUME_ELSEWHERE:
            # Both return at once under the same names, so kubectl would wait for ever.
            cure = _format_kubectl("-n", namespace, "delete", "--wait=false", f"pvc/{pod.claim}", f"pod/{pod.name}")
            return (
                "no node with room can reach its volume. Add a node in the volume's zone."
                f" If that zone is lost for good, run `{cure}`, which deletes its unsaved files"
            )
        case Obstacle.NOT_STARTED:
            return "its worker has not started again yet, as when its volume waits to detach from a lost node"
    assert_never(pod.cause)


def _format_kubectl(*arguments: str) -> str:
    return shlex.join(("kubectl", *arguments))
