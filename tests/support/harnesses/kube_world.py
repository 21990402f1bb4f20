"""Simulated pool whose workers are pods in a fake cluster. Deleting a pod stops its worker, even if busy."""

import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

from oah.adapters.kubernetes.client import ClusterOptions, KubernetesClient
from oah.adapters.kubernetes.target import KubernetesTarget
from oah.adapters.kubernetes.workload import WorkloadSelector
from oah.core.policy.scaling import sizing
from oah.services.scaling.autoscaler import Autoscaler
from tests.support.harnesses.scale_world import QUICK, STARTS, ScaleWorld
from tests.support.mocks.kube_api import NAMESPACE, KubeApi


def cluster_of(
    kube: KubeApi,
    *,
    timeout: float = 5,
    token_file: Path | None = None,
    monotonic: Callable[[], float] = time.monotonic,
) -> KubernetesClient:
    """Create a cluster client, which the caller must close."""
    seconds = timedelta(seconds=timeout)
    options = ClusterOptions(api_url=kube.url, namespace=NAMESPACE, timeout=seconds, token_file=token_file)
    return KubernetesClient(options, monotonic=monotonic)


class KubeWorld(ScaleWorld):
    """Scaling simulation for the `oah-worker` workload. Cluster controllers run between passes."""

    def __init__(self, books: Path, kube: KubeApi, kind: str, *, observed: bool = True) -> None:
        super().__init__(books)
        self.kube = kube
        self.kind = kind
        self.cluster = cluster_of(kube)
        self.pauses: list[float] = []
        wanted = WorkloadSelector(kind=None, name="oah-worker", labels={})
        self.target: Any = KubernetesTarget(self.cluster, wanted, pause=self._pause if observed else lambda _: None)
        kube.grudge = lambda name: bool(self.units[name].busy) if name in self.units else False

    def close(self) -> None:
        self.cluster.close()
        super().close()

    @property
    def resource(self) -> str:
        return "deployments" if self.kind == "Deployment" else "statefulsets"

    @property
    def size(self) -> int:
        return int(self.kube.get(self.resource, "oah-worker")["spec"]["replicas"])

    def have(self, busy: int, idle: int = 0) -> None:
        """Create the pods. Busy ones come first, with the lowest ordinals in a StatefulSet."""
        self.kube.workload(self.kind, "oah-worker", size=busy + idle, labels={"app": "oah"})
        for number, pod in enumerate(self.kube.pods_of("oah-worker")):
            unit = self.start(pod, timedelta(0))
            unit.born -= 1000 - number
            unit.busy = 1 if number < busy else 0

    def leader(self, rules: sizing.SizingRules = QUICK, holder: str = "one", **more: Any) -> Autoscaler:
        return super().leader(rules, holder, target=self.target, **more)

    def tick(self, seconds: float) -> None:
        self.kube.reconcile()  # Uses the stale view of pods.
        self.kube.publish_pods()
        self.kube.reconcile()
        self._follow()
        super().tick(seconds)

    def _pause(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.kube.publish_pods()

    def _follow(self) -> None:
        there = set(self.kube.pods_of("oah-worker"))
        for name in [each for each in self.units if each not in there]:
            self.end(name)
        for name in sorted(there - set(self.units)):
            self.start(name, STARTS)
        for unit in self.units.values():
            begun = unit.begins <= self.clock.seconds
            self.kube.pod_is(unit.name, ready=begun, phase="Running" if begun else "Pending")
