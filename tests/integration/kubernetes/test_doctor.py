"""Test Kubernetes adapter configuration and `oah doctor --direct`."""

import json
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from oah.adapters.kubernetes.client import ClusterOptions, KubernetesClient
from oah.adapters.kubernetes.diagnostics import election_permissions, scaling_permissions
from oah.adapters.kubernetes.workload import WorkloadSelector
from oah.bootstrap.scaling.kubernetes import build_kubernetes_target, open_cluster, open_election
from oah.cli.main import oah
from oah.errors import InvalidRequest, Unavailable
from oah.runtime.election import MirroredElection
from oah.settings import ControllerSettings, KubernetesSettings, Settings
from tests.support.clock import ManualClock
from tests.support.mocks.kube_api import KubeApi
from tests.support.source import ROOT, name, python


@pytest.fixture
def kube(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[KubeApi]:
    """Start a fake API server and point the environment at it."""
    (tmp_path / "token").write_text("controller")
    with KubeApi().serving() as api:
        for variable, value in {
            "OAH_DATA_DIR": str(tmp_path),
            "OAH_CONTROLLER__ELECTION": "kubernetes",
            "OAH_SCALE__TARGET": "kubernetes",
            "OAH_KUBERNETES__API_URL": api.url,
            "OAH_KUBERNETES__TOKEN_FILE": str(tmp_path / "token"),
            "OAH_KUBERNETES__NAMESPACE": "fleet",
            "OAH_KUBERNETES__WORKLOAD": "oah-worker",
            "OAH_KUBERNETES__KIND": "Deployment",
        }.items():
            monkeypatch.setenv(variable, value)
        yield api


def needed(lease: str, *wanted: WorkloadSelector) -> set[str]:
    rights = [*election_permissions(lease), *scaling_permissions(wanted)]
    return {str(right).removesuffix(f" {right.name}") if right.name else str(right) for right in rights}


def doctor() -> list[dict[str, Any]]:
    answer = CliRunner().invoke(oah, ["doctor", "--direct", "--json"], catch_exceptions=False)
    return list(json.loads(answer.output)["findings"])


def of(findings: list[dict[str, Any]], *checks: str) -> list[tuple[str, str, str]]:
    return [(each["check"], each["level"], each["message"]) for each in findings if each["check"] in checks]


def test_doctor_checks_exactly_required_permissions(kube: KubeApi) -> None:
    """The checked permissions are sufficient, and missing ones are reported."""
    wanted = WorkloadSelector("Deployment", "oah-worker", {})
    kube.rights = {"controller": needed("oah-controller", wanted)}
    spec = {"template": {"spec": {"terminationGracePeriodSeconds": 90, "automountServiceAccountToken": False}}}
    kube.workload("Deployment", "oah-worker", size=3, labels={}, **spec)
    settings = Settings()
    clock = ManualClock()
    election = open_election(settings, clock, broker=StubElection(), mirror=StubElection())
    assert isinstance(election, MirroredElection)
    assert election.acquire_leadership("c.1", lease=timedelta(seconds=15))
    assert election.acquire_leadership("c.1", lease=timedelta(seconds=15))
    target = build_kubernetes_target(settings)
    target.resize(target.read(), 4)
    kube.settle("deployments", "oah-worker")
    target._keep_alive_seconds = lambda _: None  # type: ignore[attr-defined]
    target.resize(target.read(), 3, victims=kube.pods_of("oah-worker")[:1])
    target.close()
    found = doctor()
    assert of(found, "kubernetes", "rbac", "lease", "workload_default", "stop_grace") == [
        ("kubernetes", "ok", f"namespace fleet at {kube.url}"),
        ("rbac", "ok", "all required permissions are granted"),
        ("lease", "ok", "c.1"),
        ("workload_default", "ok", "Deployment oah-worker: 3 desired, 4 ready"),
        ("stop_grace", "ok", "90 s for a drain of 60 s, 30 s for shutdown"),
    ]
    kube.rights["controller"] -= {"patch pods", "update leases.coordination.k8s.io"}
    assert of(doctor(), "rbac") == [
        ("rbac", "error", "missing permission to update leases.coordination.k8s.io oah-controller"),
        ("rbac", "error", "missing permission to patch pods"),
    ]


def test_a_workload_without_a_kind_needs_the_rights_of_both() -> None:
    one, both = (
        needed("l", WorkloadSelector("StatefulSet", "w", {})),
        needed("l", WorkloadSelector(None, None, {"a": "b"})),
    )
    assert "patch pods" not in one
    assert one | {"patch pods", "list deployments.apps", "list statefulsets.apps"} < both


def test_shipped_role_grants_only_required_permissions() -> None:
    rights = ROOT / "deploy" / "kubernetes" / "components" / "scaling" / "rights.yaml"
    [role] = [each for each in yaml.safe_load_all(rights.read_text()) if each["kind"] == "Role"]
    given = {
        (group, resource, verb, name)
        for rule in role["rules"]
        for group in rule["apiGroups"]
        for resource in rule["resources"]
        for verb in rule["verbs"]
        for name in rule.get("resourceNames", [""])
    }
    wanted = WorkloadSelector("StatefulSet", "oah-worker", {})
    permissions = [*election_permissions(KubernetesSettings().lease), *scaling_permissions([wanted])]
    assert given == {
        (each.group, "/".join(filter(None, (each.resource, each.subresource))), each.verb, each.name)
        for each in permissions
    }


def test_doctor_reports_unreachable_server(kube: KubeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OAH_KUBERNETES__API_URL", "http://127.0.0.1:1")
    [(_, level, message)] = of(doctor(), "kubernetes")
    assert (level, "127.0.0.1" in message or "refused" in message) == ("error", True)


def test_doctor_skips_kubernetes_when_not_configured(kube: KubeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in ("OAH_CONTROLLER__ELECTION", "OAH_SCALE__TARGET"):
        monkeypatch.delenv(variable)
    assert of(doctor(), "kubernetes", "rbac", "lease") == []
    assert kube.requests == []


class StubElection:
    def acquire_leadership(self, holder: str, *, lease: timedelta) -> bool:
        return True

    def resign(self, holder: str) -> None:
        """Do nothing."""

    def leader(self) -> str | None:
        return None


def test_election_defaults_to_redis(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    board, clock = StubElection(), ManualClock()
    assert open_election(Settings(), clock, broker=board, mirror=StubElection()) is board
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "none"))
    monkeypatch.setenv("HOME", str(tmp_path))
    configured = Settings(controller=ControllerSettings(election="kubernetes"))
    with pytest.raises(InvalidRequest, match="cannot configure the Kubernetes client"):
        open_election(configured, clock, broker=board, mirror=board)


def test_retry_after_is_capped_for_short_lease(kube: KubeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OAH_CONTROLLER__LEADER_LEASE_SECONDS", "6")
    cluster = open_cluster(Settings())
    kube.refuse("leases", 429, headers={"Retry-After": "3600"})
    with pytest.raises(Unavailable) as caught:
        cluster.get_lease("oah-controller")
    assert caught.value.retry_after == timedelta(seconds=1.5)
    cluster.close()


def test_doctor_reports_rejected_token(kube: KubeApi) -> None:
    kube.rights = {"somebody": set()}
    [(_, level, message)] = of(doctor(), "kubernetes")
    assert level == "error" and "401" in message
    [hint] = [each["hint"] for each in doctor() if each["check"] == "kubernetes"]
    assert "TOKEN_FILE" in hint


@pytest.mark.parametrize("text", ["", "[]", "{{: -", "clusters: []", "who: knows"])
def test_invalid_kubeconfig_is_rejected(tmp_path: Path, text: str) -> None:
    path = tmp_path / "config"
    path.write_text(text)
    with pytest.raises(InvalidRequest, match="cannot configure the Kubernetes client") as caught:
        KubernetesClient(ClusterOptions(kubeconfig=path))
    assert caught.value.hint
    with pytest.raises(InvalidRequest, match=str(tmp_path / "none")):
        KubernetesClient(ClusterOptions(api_url="https://127.0.0.1:1", ca_file=tmp_path / "none"))


def test_exactly_one_of_workload_and_selector_is_required(kube: KubeApi) -> None:
    for fields in ({"workload": None}, {"selector": "app=oah"}):
        section = Settings().kubernetes.model_copy(update=fields)
        with pytest.raises(InvalidRequest, match="not both"):
            build_kubernetes_target(Settings(kubernetes=section))


def test_a_kubeconfig_and_its_context_are_used(tmp_path: Path) -> None:
    path = tmp_path / "config"
    path.write_text(
        "apiVersion: v1\nkind: Config\ncurrent-context: one\n"
        "clusters:\n- {name: here, cluster: {server: 'http://here:1'}}\n"
        "- {name: there, cluster: {server: 'http://there:2'}}\n"
        "users:\n- {name: me, user: {token: secret}}\n"
        "contexts:\n- {name: one, context: {cluster: here, user: me}}\n"
        "- {name: two, context: {cluster: there, user: me, namespace: fleet}}\n"
    )
    from oah.bootstrap.scaling.kubernetes import open_cluster

    for context, server, namespace in ((None, "http://here:1", "default"), ("two", "http://there:2", "fleet")):
        cluster = open_cluster(Settings(kubernetes=KubernetesSettings(kubeconfig=path, context=context)))
        assert (cluster.server, cluster.namespace) == (server, namespace)
        cluster.close()
    with pytest.raises(InvalidRequest, match="three"):
        open_cluster(Settings(kubernetes=KubernetesSettings(kubeconfig=path, context="three")))


def test_without_the_extra_a_cluster_is_refused_in_one_line(kube: KubeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in [each for each in sys.modules if each.startswith("oah.adapters.kubernetes.")]:
        monkeypatch.delitem(sys.modules, module)
    monkeypatch.setitem(sys.modules, "lightkube", None)
    with pytest.raises(InvalidRequest, match="is not installed") as caught:
        build_kubernetes_target(Settings())
    assert "with the kubernetes extra" in caught.value.hint


def test_kubernetes_adapters_are_imported_lazily() -> None:
    """Function-level and type-only imports are indented, so they do not match."""
    outside = [path for path in python() if not name(path).startswith("oah/adapters/kubernetes/")]
    assert not [name(path) for path in outside if "\nfrom oah.adapters.kubernetes" in path.read_text()]
