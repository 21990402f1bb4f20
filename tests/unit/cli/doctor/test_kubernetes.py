"""Tests for the Kubernetes checks of `oah doctor` and the bundled manifests."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from oah.cli.doctor.findings import Level
from oah.cli.doctor.kubernetes import AFTER_DRAIN_SECONDS, check_cluster, check_election, check_pod_template
from oah.ports.cluster import ClusterDiagnostics, WorkloadDiagnostics
from oah.settings import ControllerSettings, KubernetesSettings, Settings, WorkerSettings
from tests.support.source import ROOT, name

DRAIN = WorkerSettings().drain_grace_seconds


def template(grace: int | None = 90, *, env: tuple[dict[str, Any], ...] = (), **more: Any) -> dict[str, Any]:
    container = {"name": "worker", "args": ["oah-worker"], "env": list(env), **more.pop("container", {})}
    given = {} if grace is None else {"terminationGracePeriodSeconds": grace}
    return {"containers": [{"name": "sidecar"}, container], "automountServiceAccountToken": False, **given, **more}


def drain(seconds: str) -> dict[str, Any]:
    return {"name": "OAH_WORKER__DRAIN_GRACE_SECONDS", "value": seconds}


def pod_findings(spec: dict[str, Any], *, then: str = "requeue") -> dict[str, tuple[str, str]]:
    found = check_pod_template(spec, drain=DRAIN, then=then)
    return {each.check: (str(each.level), each.message) for each in found}


@pytest.mark.parametrize(
    ("spec", "level", "words"),
    [
        (template(90), "ok", "90 s for a drain of 60 s, 30 s for shutdown"),
        (template(89), "error", "it needs 90 s"),
        (template(None), "error", "killed 30 s after it was asked to stop"),
        (template(120, env=(drain("120"),)), "error", "it needs 150 s (a drain of 120 s"),
        (template(45, env=(drain("10.5"),)), "ok", "a drain of 10.5 s"),
        (template(95, container={"lifecycle": {"preStop": {"sleep": {"seconds": 10}}}}), "error", "preStop 10 s"),
        (
            template(100, container={"lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", "x; sleep 10"]}}}}),
            "ok",
            "preStop 10 s",
        ),
        (template(90, env=({"name": "OAH_WORKER__DRAIN_THEN", "value": "wait"},)), "warning", "kills them after 90 s"),
    ],
)
def test_pod_grace_period_must_cover_worker_drain(spec: dict[str, Any], level: str, words: str) -> None:
    found = pod_findings(spec)["stop_grace"]
    assert found[0] == level
    assert words in found[1]


def test_suggested_grace_period_is_minimal_and_sufficient() -> None:
    [found] = [
        each for each in check_pod_template(template(5, env=(drain("10.5"),)), drain=DRAIN, then="requeue") if each.hint
    ]
    advised = int(str(found.hint).rpartition(" ")[2])
    assert pod_findings(template(advised, env=(drain("10.5"),)))["stop_grace"][0] == "ok"
    assert pod_findings(template(advised - 1, env=(drain("10.5"),)))["stop_grace"][0] == "error"


def test_unbounded_drain_produces_warning() -> None:
    assert pod_findings(template(90), then="wait")["stop_grace"][0] == "warning"


@pytest.mark.parametrize(
    ("overrides", "fine"),
    [
        ({"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}, True),
        ({"valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}, False),
        ({"value": "worker"}, False),
    ],
)
def test_worker_name_must_match_pod_name(overrides: dict[str, Any], fine: bool) -> None:
    assert ("worker_name" not in pod_findings(template(env=({"name": "OAH_WORKER__NAME", **overrides},)))) == fine


def test_mounted_service_account_token_produces_warning() -> None:
    spec = template()
    assert "agents_token" not in pod_findings(spec)
    del spec["automountServiceAccountToken"]
    assert pod_findings(spec)["agents_token"][0] == "warning"
    assert pod_findings({})["stop_grace"][0] == "error"


def _documents() -> list[tuple[Path, dict[str, Any]]]:
    return [
        (path, each)
        for path in sorted((ROOT / "deploy" / "kubernetes").rglob("*.yaml"))
        for each in yaml.safe_load_all(path.read_text())
        if each and each.get("kind") in ("Deployment", "StatefulSet") and "template" in each.get("spec", {})
    ]


def test_bundled_worker_manifests_pass_pod_checks() -> None:
    workers = [each for each in _documents() if each[1]["metadata"].get("labels", {}).get("process") == "worker"]
    assert workers
    for path, each in workers:
        found = list(check_pod_template(each["spec"]["template"]["spec"], drain=DRAIN, then="requeue"))
        assert [one.check for one in found] == ["stop_grace"], name(path)
        assert found[0].level is Level.OK, name(path)


def test_post_drain_allowance_covers_shutdown_timeouts() -> None:
    from oah.worker.control import shutdown

    parts = (
        shutdown.CLAIM_TIMEOUT_SECONDS
        + shutdown.FLUSH_TIMEOUT_SECONDS
        + shutdown.HOOK_TIMEOUT_SECONDS
        + shutdown.JOIN_TIMEOUT_SECONDS
    )
    assert parts < AFTER_DRAIN_SECONDS


def test_cluster_checks_cover_rbac_lease_and_workloads() -> None:
    facts = ClusterDiagnostics(
        "https://10.0.0.1:443",
        "fleet",
        missing=("patch pods", "create leases.coordination.k8s.io"),
        elects=True,
        holder=None,
        workloads=(
            WorkloadDiagnostics("default", kind="StatefulSet", name="w", size=4, ready=3, template=template()),
            WorkloadDiagnostics("gpu", problem="Deployment gpu in namespace fleet: there is none"),
        ),
    )
    found = [(str(each.level), each.check) for each in check_cluster(facts, Settings())]
    assert found == [
        ("ok", "kubernetes"),
        ("error", "rbac"),
        ("error", "rbac"),
        ("warning", "lease"),
        ("ok", "workload_default"),
        ("ok", "stop_grace"),
        ("error", "workload_gpu"),
    ]
    good = ClusterDiagnostics("https://x", "fleet", elects=True, holder="controller-1")
    assert all(each.level is Level.OK for each in check_cluster(good, Settings()))


@pytest.mark.parametrize(("timeout", "warns"), [(3, False), (5, False), (5.1, True)])
def test_request_timeout_too_long_for_lease_warns(timeout: float, warns: bool) -> None:
    settings = Settings(
        controller=ControllerSettings(election="kubernetes"), kubernetes=KubernetesSettings(timeout_seconds=timeout)
    )
    assert bool(list(check_election(settings))) == warns
    assert not list(check_election(Settings(kubernetes=KubernetesSettings(timeout_seconds=timeout))))
