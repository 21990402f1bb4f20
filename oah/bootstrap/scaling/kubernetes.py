"""Build the Kubernetes adapters, importing them only if the settings require them."""

import threading
from datetime import timedelta
from typing import TYPE_CHECKING

from oah.errors import InvalidRequest
from oah.ports.clock import Clock
from oah.ports.cluster import ClusterDiagnostics
from oah.ports.election import Election
from oah.runtime.election import MirroredElection
from oah.settings import KubernetesSettings, PoolScaleSettings, Settings
lazy from oah.adapters.kubernetes.diagnostics import collect_cluster_diagnostics
lazy from oah.adapters.kubernetes.lease import LeaseElection
lazy from oah.adapters.kubernetes.target import KubernetesTarget
lazy from oah.adapters.kubernetes.workload import WorkloadSelector, parse_label_selector

if TYPE_CHECKING:
    from oah.adapters.kubernetes.client import KubernetesClient


def open_election(settings: Settings, clock: Clock, *, broker: Election, mirror: Election) -> Election:
    """Return the configured election backend. Raises InvalidRequest.

    `mirror` is a broker client with short timeouts, used to publish the winner of a Kubernetes election.
    """
    if settings.controller.election == "redis":
        return broker
    cluster = open_cluster(settings)
    return MirroredElection(LeaseElection(cluster, name=settings.kubernetes.lease, clock=clock), mirror)


def build_kubernetes_target(settings: Settings, stopping: threading.Event | None = None) -> KubernetesTarget:
    """Build the scale target for the configured workload. `stopping` interrupts its waits. Raises InvalidRequest."""
    cluster = open_cluster(settings)
    return KubernetesTarget(
        cluster, build_workload_selector(settings.kubernetes), pause=(stopping or threading.Event()).wait
    )


def open_cluster(settings: Settings) -> KubernetesClient:
    """Create a Kubernetes client. Raises InvalidRequest if it is not configured or the extra is not installed."""
    try:
        from oah.adapters.kubernetes.client import ClusterOptions, KubernetesClient  # noqa: PLC0415 - may be missing
    except ModuleNotFoundError as error:
        raise InvalidRequest(
            f"Kubernetes is configured, but {error.name} is not installed",
            code="invalid_settings",
            hint="install OAH again with the kubernetes extra; see docs/how-to/install.md",
        ) from error
    section = settings.kubernetes
    options = ClusterOptions(
        namespace=section.namespace,
        api_url=section.api_url,
        token_file=section.token_file,
        ca_file=section.ca_file,
        kubeconfig=section.kubeconfig,
        context=section.context,
        timeout=timedelta(seconds=section.timeout_seconds),
        longest_hold=timedelta(seconds=min(4, settings.controller.leader_lease_seconds / 4)),
    )
    return KubernetesClient(options)


def cluster_facts(settings: Settings) -> ClusterDiagnostics:
    """Collect cluster diagnostics for `oah doctor`. Raises InvalidRequest or Unavailable."""
    cluster = open_cluster(settings)
    scale = settings.scale
    pools = scale.pools or {scale.pool: PoolScaleSettings()}
    scaled = pools if scale.target == "kubernetes" else {}
    lease = settings.kubernetes.lease if settings.controller.election == "kubernetes" else None
    try:
        selectors = {
            pool: build_workload_selector(apply_pool_overrides(settings.kubernetes, pool_settings))
            for pool, pool_settings in scaled.items()
        }
        deletes_pods = any(each.single_use for each in scaled.values())
        return collect_cluster_diagnostics(cluster, lease=lease, wanted=selectors, deletes_pods=deletes_pods)
    finally:
        cluster.close()


def apply_pool_overrides(section: KubernetesSettings, own: PoolScaleSettings) -> KubernetesSettings:
    """Return the Kubernetes settings with a pool's overrides applied."""
    overrides: dict[str, str | None] = {"kind": own.kind or section.kind}
    if own.workload or own.selector:
        overrides |= {"workload": own.workload, "selector": own.selector}
    return section.model_copy(update=overrides)


def build_workload_selector(section: KubernetesSettings) -> WorkloadSelector:
    """Build the workload selector. Raises InvalidRequest unless exactly one of name and selector is set."""
    if (section.workload is None) == (section.selector is None):
        raise InvalidRequest(
            "specify the workload to scale by either name or selector, not both",
            code="invalid_settings",
            hint="OAH_KUBERNETES__WORKLOAD=oah-worker",
        )
    labels = {} if section.selector is None else parse_label_selector(section.selector)
    return WorkloadSelector(section.kind, section.workload, labels)
