"""The size of a Deployment or StatefulSet through its ``/scale``, and who goes when it shrinks.

Its specification is the size. A Deployment is told whom to take by ``pod-deletion-cost``; a StatefulSet takes its
highest ordinals. Before it is made smaller it is looked at once more: when anybody would go who is not known to be
empty, nothing is written.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import Any

from oah.adapters.kubernetes.cluster import KubernetesClient, KubernetesConflict, KubernetesNotFound, KubernetesRejected
from oah.adapters.kubernetes.pods import (
    DELETION_COST,
    MIN_DELETION_COST,
    READY_RANK,
    Pod,
    find_pods_at_risk,
    parse_ordinal,
    parse_workload_pods,
)
from oah.adapters.kubernetes.workload import Workload, WorkloadSelector, find_workload
from oah.errors import Broken, Unavailable
from oah.ports.scaling import TargetState

log = logging.getLogger(__name__)

_MAX_WRITE_ATTEMPTS = 3
"""Writes of a size against a workload that others change: its status does with every pod that becomes ready."""
COST_PROPAGATION_DELAY = timedelta(seconds=1)
"""From writing deletion costs to writing the size: the controller of ReplicaSets learns of pods and of sizes on two
watches, and must have heard of the former first. What it takes is milliseconds; nobody promises that."""


class KubernetesTarget:
    """A `ScaleTarget`. Workers are known by the names of their pods. One thread at a time."""

    name = "kubernetes"

    def __init__(
        self, cluster: KubernetesClient, wanted: WorkloadSelector, *, pause: Callable[[float], object]
    ) -> None:
        """`pause`: waits so many seconds."""
        self._cluster = cluster
        self._selector = wanted
        self._pause = pause

    def read(self) -> TargetState:
        """Raises Unavailable; Broken when the workload is not exactly one, or may not be read."""
        try:
            return self._state(find_workload(self._cluster, self._selector))
        except (KubernetesRejected, KubernetesNotFound) as error:
            raise Broken(error.message, code=error.code, hint=error.hint) from error

    def select_for_removal(self, state: TargetState, idle: Sequence[str], count: int) -> Sequence[str]:
        """Nobody when units are missing that would count as the first to go: a smaller size takes nobody then. Of a
        Deployment, those that are not ready before those that are: Kubernetes never keeps one of these instead."""
        members = list(state.members)
        if state.detail.get("kind") == "StatefulSet":
            return _highest_ordinals(members, int(state.detail.get("first_ordinal") or 0) + state.size, count)
        if len(members) < state.size:
            return []
        unready_ranks: Mapping[str, int] = state.detail.get("early") or {}
        preferred = {name: number for number, name in enumerate(idle)}
        last = len(preferred)
        members.sort(key=lambda name: (unready_ranks.get(name, READY_RANK), preferred.get(name, last)))
        return members[:count]

    def resize(self, state: TargetState, size: int, *, victims: Sequence[str] = ()) -> None:
        """Raises Unavailable: conflict, no answer, or somebody else would go; Broken: refused for good."""
        kind, name = str(state.detail["kind"]), str(state.detail["name"])
        try:
            if size < state.size:
                self._prepare_scale_down(
                    Workload(kind, name, self._cluster.get_workload(kind, name)), size, frozenset(victims)
                )
            else:
                self._clear_deletion_costs(kind, name)
            self._write_replicas(kind, name, was=state.size, size=size)
        except KubernetesRejected as error:
            raise Broken(error.message, code=error.code, hint=error.hint) from error
        except KubernetesNotFound as error:
            raise Unavailable(error.message, code=error.code) from error

    def close(self) -> None:
        """Let go of the connections."""
        self._cluster.close()

    def _state(self, workload: Workload) -> TargetState:
        pods = self._pods(workload)
        pod_count = len(pods)
        if workload.kind == "StatefulSet":
            end = workload.first_ordinal + workload.size
            pods = sorted((pod for pod in pods if pod.ordinal < end), key=lambda pod: pod.ordinal, reverse=True)
        elif len({pod.template for pod in pods}) == 1:
            pods = pods[max(pod_count - workload.size, 0) :]
        same = all(workload.count(each) == workload.size for each in ("replicas", "readyReplicas", "updatedReplicas"))
        detail: dict[str, Any] = {
            "kind": workload.kind,
            "name": workload.name,
            "namespace": self._cluster.namespace,
            "first_ordinal": workload.first_ordinal,
            "ready": workload.count("readyReplicas"),
            "early": {pod.name: pod.status_rank for pod in pods if pod.status_rank < READY_RANK},
        }
        return TargetState(
            size=workload.size,
            members={pod.name: pod.name for pod in pods},
            settled=workload.observed and same and pod_count == workload.size,
            detail=detail,
        )

    def _pods(self, workload: Workload) -> list[Pod]:
        return parse_workload_pods(self._cluster.list_pods(workload.selector), kind=workload.kind, name=workload.name)

    def _prepare_scale_down(self, workload: Workload, size: int, victims: frozenset[str]) -> None:
        """Look once more whether all that will go are victims, and mark these."""
        pods = self._verify_victims(workload, size, victims)
        if workload.kind == "Deployment" and self._set_deletion_costs(pods, victims):
            self._pause(COST_PROPAGATION_DELAY.total_seconds())
            # One that has become unready meanwhile goes before all that are marked.
            self._verify_victims(
                Workload(workload.kind, workload.name, self._cluster.get_workload(workload.kind, workload.name)),
                size,
                victims,
            )

    def _verify_victims(self, workload: Workload, size: int, victims: frozenset[str]) -> list[Pod]:
        """Its pods, when nobody would go but victims. Raises Unavailable."""
        pods = self._pods(workload)
        if workload.kind == "StatefulSet":
            _require_only_victims(victims, [pod for pod in pods if pod.ordinal >= workload.first_ordinal + size])
            return pods
        if len({pod.template for pod in pods}) > 1 or workload.rolling:
            raise Unavailable(
                f"{workload.kind} {workload.name} is being rolled out: who goes cannot be chosen",
                code="rollout_in_progress",
            )
        _require_only_victims(victims, find_pods_at_risk(pods, keep=size, victims=victims))
        return pods

    def _set_deletion_costs(self, pods: Sequence[Pod], victims: frozenset[str]) -> bool:
        """Deletion costs as they have to be; whether any had to be written."""
        changed = False
        for pod in pods:
            if pod.name in victims and pod.cost > int(MIN_DELETION_COST):
                changed |= self._annotate(pod.name, MIN_DELETION_COST)
            elif pod.marked and pod.name not in victims:
                changed |= self._annotate(pod.name, None)
        return changed

    def _clear_deletion_costs(self, kind: str, name: str) -> None:
        """Who was to go once and stays is no longer first."""
        if kind == "Deployment":
            self._set_deletion_costs(
                self._pods(Workload(kind, name, self._cluster.get_workload(kind, name))), frozenset()
            )

    def _annotate(self, pod: str, cost: str | None) -> bool:
        try:
            self._cluster.annotate(pod, {DELETION_COST: cost})
        except KubernetesNotFound:
            return False
        except KubernetesConflict as error:
            raise Unavailable(error.message, code="kubernetes_conflict") from error
        return True

    def _write_replicas(self, kind: str, name: str, *, was: int, size: int) -> None:
        for _ in range(_MAX_WRITE_ATTEMPTS):
            current, version = self._cluster.get_scale(kind, name)
            if current != was:
                raise Unavailable(f"{kind} {name}: somebody else asked for {current}, not {was}", code="size_changed")
            try:
                self._cluster.resize(kind, name, size=size, version=version)
            except KubernetesConflict:
                continue
            log.info("scaled", extra={"workload": f"{kind}/{name}", "was": was, "size": size})
            return
        raise Unavailable(f"{kind} {name} changes faster than its size can be written", code="kubernetes_conflict")


def _highest_ordinals(members: Sequence[str], end: int, count: int) -> list[str]:
    """As many as `count` from the highest ordinal downwards, up to the first that is missing."""
    by_ordinal = {parse_ordinal(name): name for name in members}
    found = []
    for number in range(end - 1, end - 1 - count, -1):
        if number not in by_ordinal:
            break
        found.append(by_ordinal[number])
    return found


def _require_only_victims(victims: frozenset[str], going: Sequence[Pod]) -> None:
    others = [pod.name for pod in going if pod.name not in victims]
    if others:
        raise Unavailable(
            f"would take pods that are not known to be empty: {', '.join(others)}", code="victims_uncertain"
        )
