"""Kubernetes diagnostic data reported by `oah doctor`."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class WorkloadDiagnostics:
    """State of a workload scaled by the controller.

    `template` is its pod template. `problem` explains why the workload cannot be used, if so.
    """

    pool: str
    kind: str = ""
    name: str = ""
    size: int = 0
    ready: int = 0
    template: Mapping[str, Any] | None = None
    problem: str | None = None


@dataclass(frozen=True, slots=True)
class ClusterDiagnostics:
    """Diagnostic summary of a cluster.

    `missing` lists required permissions that are not granted. `elects` is set if leader election uses a Kubernetes
    Lease, and `holder` is that Lease's holder, if any.
    """

    server: str
    namespace: str
    missing: tuple[str, ...] = ()
    elects: bool = False
    holder: str | None = None
    workloads: tuple[WorkloadDiagnostics, ...] = ()
