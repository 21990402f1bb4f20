"""Collect diagnostics on RBAC permissions, the leader Lease and scaled workloads."""

from collections.abc import Iterable, Iterator, Mapping

from oah.adapters.kubernetes.client import (
    PLURALS,
    KubernetesClient,
    KubernetesNotFound,
    KubernetesRejected,
    RbacPermission,
)
from oah.adapters.kubernetes.workload import WorkloadSelector, find_workload
from oah.errors import Broken
from oah.ports.cluster import ClusterDiagnostics, WorkloadDiagnostics


def collect_cluster_diagnostics(
    cluster: KubernetesClient, *, lease: str | None, wanted: Mapping[str, WorkloadSelector], deletes_pods: bool = False
) -> ClusterDiagnostics:
    """Query the cluster for diagnostics. Raises Unavailable.

    `lease` names the election Lease, if one is used. `wanted` maps each pool to its workload selector.
    """
    needed = [*(election_permissions(lease) if lease else ()), *scaling_permissions(wanted.values())]
    if deletes_pods:
        needed.append(RbacPermission("", "pods", "delete"))
    missing = tuple(str(permission) for permission in dict.fromkeys(needed) if not cluster.has_permission(permission))
    return ClusterDiagnostics(
        server=cluster.server,
        namespace=cluster.namespace,
        missing=missing,
        elects=lease is not None,
        holder=None if lease is None else _get_lease_holder(cluster, lease),
        workloads=tuple(_describe_workload(cluster, pool, each) for pool, each in wanted.items()),
    )


def election_permissions(lease: str) -> Iterator[RbacPermission]:
    """Yield the permissions needed for leader election through this Lease."""
    group = "coordination.k8s.io"
    yield RbacPermission(group, "leases", "create")
    yield from (RbacPermission(group, "leases", verb, name=lease) for verb in ("get", "update"))


def scaling_permissions(wanted: Iterable[WorkloadSelector]) -> Iterator[RbacPermission]:
    """Yield the permissions needed to scale these workloads. A selector without a kind needs them for both kinds."""
    for each in wanted:
        yield RbacPermission("", "pods", "list")
        for kind in each.kinds:
            plural, name = PLURALS[kind], each.name or ""
            if each.name is None:
                yield RbacPermission("apps", plural, "list")
            yield RbacPermission("apps", plural, "get", name=name)
            yield from (RbacPermission("apps", plural, verb, "scale", name) for verb in ("get", "patch"))
            if kind == "Deployment":
                yield RbacPermission("", "pods", "patch")


def _get_lease_holder(cluster: KubernetesClient, lease: str) -> str | None:
    try:
        spec = cluster.get_lease(lease).get("spec") or {}
    except KubernetesNotFound, KubernetesRejected:
        return None
    return spec.get("holderIdentity") or None


def _describe_workload(cluster: KubernetesClient, pool: str, wanted: WorkloadSelector) -> WorkloadDiagnostics:
    try:
        found = find_workload(cluster, wanted)
    except (Broken, KubernetesRejected) as error:
        return WorkloadDiagnostics(pool, problem=error.message)
    return WorkloadDiagnostics(
        pool,
        kind=found.kind,
        name=found.name,
        size=found.size,
        ready=found.count("readyReplicas"),
        template=found.template,
    )
