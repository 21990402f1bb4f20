"""Pure functions that turn Kubernetes cluster state into `oah doctor` findings."""

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from oah.cli.doctor.findings import Finding, fail, ok, warn
lazy from oah.ports.cluster import ClusterDiagnostics, WorkloadDiagnostics
lazy from oah.settings import Settings

AFTER_DRAIN_SECONDS = 30
"""Time that a worker may need after draining: 5 s for in-flight claims, 10 s for outcomes, 5 s for hooks, 3 s for
threads, and the rest to kill agents.

Killing it earlier loses no data but causes avoidable recoveries.
"""

_DRAIN_GRACE_ENV = "OAH_WORKER__DRAIN_GRACE_SECONDS"
_DRAIN_THEN_ENV = "OAH_WORKER__DRAIN_THEN"
_WORKER_NAME_ENV = "OAH_WORKER__NAME"
_DEFAULT_GRACE = 30
"""The Kubernetes default for `terminationGracePeriodSeconds`."""


def check_election(settings: Settings) -> Iterator[Finding]:
    """Check that the leader lease can outlast two request timeouts."""
    section, timeout = settings.controller, settings.kubernetes.timeout_seconds
    if section.election == "kubernetes" and section.leader_renew_seconds + 2 * timeout > section.leader_lease_seconds:
        yield warn(
            "settings",
            f"two request timeouts of {timeout:g} s outlast the {section.leader_lease_seconds:g} s leader lease, "
            f"renewed every {section.leader_renew_seconds:g} s",
            "OAH_KUBERNETES__TIMEOUT_SECONDS",
        )


def check_cluster(facts: ClusterDiagnostics, settings: Settings) -> Iterator[Finding]:
    """Check RBAC permissions, the leader Lease and every scaled workload."""
    yield ok("kubernetes", f"namespace {facts.namespace} at {facts.server}")
    for right in facts.missing:
        yield fail(
            "rbac",
            f"missing permission to {right}",
            "add it to the controller's Role; see docs/reference/kubernetes.md",
        )
    if not facts.missing:
        yield ok("rbac", "all required permissions are granted")
    if facts.elects:
        yield (
            ok("lease", facts.holder)
            if facts.holder
            else warn("lease", "no controller holds the Lease", "start oah-controller")
        )
    for each in facts.workloads:
        yield from check_workload(each, settings)


def check_workload(facts: WorkloadDiagnostics, settings: Settings) -> Iterator[Finding]:
    """Check one scaled workload."""
    check = f"workload_{facts.pool}"
    if facts.problem is not None or facts.template is None:
        yield fail(check, str(facts.problem), "OAH_KUBERNETES__WORKLOAD, OAH_KUBERNETES__KIND")
        return
    yield ok(check, f"{facts.kind} {facts.name}: {facts.size} desired, {facts.ready} ready")
    drain = settings.worker.drain_grace_seconds
    yield from check_pod_template(facts.template, drain=drain, then=str(settings.worker.drain_then))


def check_pod_template(template: Mapping[str, Any], *, drain: float, then: str) -> Iterator[Finding]:
    """Check a worker pod template's grace period, worker name and service account token.

    `drain` is the worker's drain grace period in seconds. `then` is the action for runs that are still active after
    that period. The template's own variables override both.
    """
    container = _find_worker_container(template.get("containers") or ())
    env = {str(each.get("name")): each for each in container.get("env") or ()}
    seconds = env.get(_DRAIN_GRACE_ENV, {}).get("value")
    drain = float(seconds) if seconds is not None and re.fullmatch(r"\d+(\.\d+)?", seconds) else drain
    yield _check_grace_period(template, container, drain=drain, then=env.get(_DRAIN_THEN_ENV, {}).get("value") or then)
    name = env.get(_WORKER_NAME_ENV)
    path = ((name or {}).get("valueFrom") or {}).get("fieldRef", {}).get("fieldPath")
    if name is not None and path != "metadata.name":
        yield fail(
            "worker_name",
            f"{_WORKER_NAME_ENV} is not the pod name, so scale-down cannot match workers to pods",
            "valueFrom: fieldRef: fieldPath: metadata.name",
        )
    if template.get("automountServiceAccountToken") is not False:
        yield warn(
            "agents_token",
            "agents can read a Kubernetes API token, unless the workers' service account disables its mount",
            "automountServiceAccountToken: false",
        )


def _check_grace_period(
    template: Mapping[str, Any], container: Mapping[str, Any], *, drain: float, then: str
) -> Finding:
    configured = template.get("terminationGracePeriodSeconds")
    grace = _DEFAULT_GRACE if configured is None else int(configured)
    pre_stop = _estimate_pre_stop_seconds((container.get("lifecycle") or {}).get("preStop") or {})
    if then == "wait":
        return warn(
            "stop_grace",
            f"workers wait indefinitely for runs, but Kubernetes kills them after {grace} s",
            f"{_DRAIN_THEN_ENV}=requeue",
        )
    needed = pre_stop + drain + AFTER_DRAIN_SECONDS
    parts = f"a drain of {drain:g} s, {AFTER_DRAIN_SECONDS} s for shutdown" + (
        f", preStop {pre_stop:g} s" if pre_stop else ""
    )
    if grace < needed:
        return fail(
            "stop_grace",
            f"a worker is killed {grace} s after it was asked to stop; it needs {needed:g} s ({parts})",
            f"terminationGracePeriodSeconds: {math.ceil(needed)}",
        )
    return ok("stop_grace", f"{grace} s for {parts}")


def _find_worker_container(containers: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
    def works(each: Mapping[str, Any]) -> bool:
        return "oah-worker" in [*(each.get("command") or ()), *(each.get("args") or ())] or each.get("name") == "worker"

    return next((each for each in containers if works(each)), containers[0] if containers else {})


def _estimate_pre_stop_seconds(hook: Mapping[str, Any]) -> float:
    """Estimate a preStop hook's duration from its `sleep` action or `sleep` commands."""
    if hook.get("sleep"):
        return float(hook["sleep"].get("seconds") or 0)
    command = " ".join(str(each) for each in (hook.get("exec") or {}).get("command") or ())
    return sum(float(each) for each in re.findall(r"\bsleep\s+(\d+(?:\.\d+)?)", command))
