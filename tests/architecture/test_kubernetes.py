"""Validate the Kubernetes manifests and Helm chart offline: schemas, settings, RBAC and drain time."""

import copy
import json
from typing import Any
from urllib.parse import urlsplit

import helm_python
import pytest

from oah import __version__
from oah.adapters.kubernetes.diagnostics import election_permissions, scaling_permissions
from oah.adapters.kubernetes.workload import WorkloadSelector
from oah.cli.doctor.findings import Level
from oah.cli.doctor.kubernetes import check_pod_template
from tests.support.checks.manifests import (
    CHART,
    OTHERS,
    TREES,
    Document,
    build,
    by_name,
    containers,
    environment,
    load,
    notes,
    pods_of,
    render,
    settings,
    validate,
    values,
)
from tests.support.source import ROOT

GIVEN = {"secret": {"existing": "oah"}}
ENVIRONMENTS = ("development", "staging", "production")
EVERYTHING: dict[str, Any] = {
    "secret": {"databaseUrl": "postgresql://a/b", "redisUrl": "redis://c", "extra": {"OAH_API_KEY": "k"}},
    "imagePullSecrets": [{"name": "pull"}],
    "sharedStorage": {"enabled": True, "storageClass": "nfs"},
    "worker": {"kind": "Deployment", "env": {"OAH_WORKER__PARKED": 3}, "priorityClassName": "batch"},
    "pools": {
        "default": {"scaling": {"by": "controller"}},
        "keda": {"kind": "StatefulSet", "scaling": {"by": "keda", "minimum": 0}},
        "hpa": {"scaling": {"by": "hpa", "perWorker": 6}},
        "fixed": {"replicas": 3, "tolerations": [{"key": "gpu", "operator": "Exists"}]},
    },
}
TREE = [*(f"overlays/{name}" for name in ("development", "production")), "base"]
COMPONENTS = [each.name for each in sorted((TREES / "components").iterdir())]


@pytest.fixture(scope="module")
def rendered() -> dict[str, list[Document]]:
    """Return the rendered manifests by variant. Tests must not modify them."""
    return {
        **{f"chart {name}": render(values(name)) for name in ENVIRONMENTS},
        "chart": render(GIVEN),
        "chart everything": render(EVERYTHING),
        **{name: build(TREES / name) for name in TREE},
        "base and components": load_components(),
    }


def load_components() -> list[Document]:
    return [
        document
        for name in COMPONENTS
        for path in sorted((TREES / "components" / name).glob("*.yaml"))
        for document in load(path.read_text())
        if "apiVersion" in document and document["kind"] != "Component" and not _is_patch(name, path.name)
    ]


def _is_patch(component: str, file: str) -> bool:
    (wishes,) = load((TREES / "components" / component / "kustomization.yaml").read_text())
    return file in {patch["path"] for patch in wishes.get("patches", ())}


class TestValid:
    def test_manifests_match_kubernetes_schemas(self, rendered: dict[str, list[Document]]) -> None:
        seen = set()
        for documents in rendered.values():
            for document in documents:
                key = repr(document.get("spec", document))
                if key not in seen:
                    validate(document)
                seen.add(key)
        kinds = {each["kind"] for documents in rendered.values() for each in documents}
        assert kinds >= {"Deployment", "StatefulSet", "Job", "NetworkPolicy", "HorizontalPodAutoscaler", "Ingress"}
        assert len(seen) > 60

    def test_unknown_field_fails_validation(self) -> None:
        wrong = copy.deepcopy(by_name(build(TREES / "base"), "StatefulSet")["oah-worker"])
        wrong["spec"]["template"]["spec"]["terminationGraceSeconds"] = 3
        with pytest.raises(Exception, match="terminationGraceSeconds"):
            validate(wrong)

    @pytest.mark.parametrize("name", ENVIRONMENTS)
    def test_chart_passes_helm_lint(self, name: str) -> None:
        report = helm_python.lint(CHART, values(name), strict=True)
        assert report["errors"] == []
        assert [each for each in report["messages"] if each["severity"] > 1] == []

    @pytest.mark.parametrize(
        ("changes", "expected_message"),
        [
            ({"secret": {}}, "secret.existing"),
            ({"worker": {"slotz": 3}}, "slotz"),
            ({"pools": {"gpu": {"slots": 0}}}, "slots"),
            ({"pools": {"GPU": {}}}, "GPU"),
            ({"controller": {"election": "etcd"}}, "election"),
            ({"worker": {"scaling": {"by": "both"}}}, "by"),
            ({"controller": {"enabled": False}, "worker": {"scaling": {"by": "controller"}}}, "not enabled"),
        ],
    )
    def test_invalid_chart_values_are_rejected(self, changes: Document, expected_message: str) -> None:
        with pytest.raises(helm_python.HelmError, match=expected_message):
            render({**GIVEN, **changes})

    def test_chart_version_matches_package(self) -> None:
        (chart,) = load((CHART / "Chart.yaml").read_text())
        assert chart["appVersion"] == __version__
        images = {container["image"] for _, _, container in containers(render(GIVEN))}
        assert images == {f"oah:{chart['appVersion']}"}

    def test_chart_labels_targets_and_links_runbooks(self) -> None:
        url = "https://example.com/runbooks"
        links = {"runbookUrl": url, "grafanaUrl": "https://example.com/grafana/"}
        metrics = {"rules": {"enabled": True, **links}, "serviceMonitor": {"enabled": True}}
        documents = render({**GIVEN, "metrics": metrics})
        rules = by_name(documents, "PrometheusRule")["oah"]["spec"]["groups"][0]["rules"]
        for rule in (each for each in rules if "alert" in each):
            assert rule["annotations"]["dashboard_url"].startswith("https://example.com/grafana/d/oah-")
            assert rule["annotations"]["runbook_url"] == f"{url}#{rule['alert'].lower()}"
        [label] = by_name(documents, "ServiceMonitor")["oah"]["spec"]["endpoints"][0]["relabelings"]
        assert label["targetLabel"] == "oah_deployment"
        assert label["replacement"].endswith("/oah")

    def test_chart_alerts_and_dashboards_match_repository(self, rendered: dict[str, list[Document]]) -> None:
        documents = rendered["chart production"]
        (rules,) = load((ROOT / "deploy" / "prometheus" / "rules.yml").read_text())
        assert by_name(documents, "PrometheusRule")["oah"]["spec"] == rules
        maps = by_name(documents, "ConfigMap")
        for path in (ROOT / "grafana" / "dashboards").glob("*.json"):
            board = maps[f"oah-dashboard-{path.stem}"]
            assert board["data"][path.name].strip() == path.read_text().strip()
            assert board["metadata"]["labels"]["grafana_dashboard"] == "1"

    def test_every_object_fits_a_client_side_apply(self, rendered: dict[str, list[Document]]) -> None:
        """`kubectl apply` copies an object into an annotation, and Kubernetes allows 256 KiB of annotations."""
        for name, documents in rendered.items():
            for document in documents:
                assert len(json.dumps(document)) < 200 * 1024, f"{name}: {document['metadata']['name']}"


class TestPods:
    def test_pods_use_least_privilege(self, rendered: dict[str, list[Document]]) -> None:
        for name, documents in rendered.items():
            for document, pods, container in containers(documents):
                where = f"{name}: {document['metadata']['name']}"
                assert pods["enableServiceLinks"] is False, where  # a Service oah-api would set OAH_API_PORT
                assert pods["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}, where
                assert container["securityContext"]["allowPrivilegeEscalation"] is False, where
                assert container["securityContext"]["capabilities"]["drop"] == ["ALL"], where
                if container["name"] == "worker":
                    added = set(container["securityContext"]["capabilities"]["add"])
                    assert added == {"SETUID", "SETGID", "KILL", "CHOWN", "FOWNER", "DAC_OVERRIDE"}, where
                    assert pods["automountServiceAccountToken"] is False, where  # agents run here
                else:
                    assert pods["securityContext"]["runAsNonRoot"] is True, where
                    assert container["securityContext"]["readOnlyRootFilesystem"] is True, where
                if document["kind"] != "Pod":
                    assert container["resources"]["requests"].keys() == {"cpu", "memory"}, where

    def test_only_controller_with_role_mounts_token(self, rendered: dict[str, list[Document]]) -> None:
        for documents in rendered.values():
            asks = bool(by_name(documents, "Role")) and bool(by_name(documents, "Deployment"))
            for document, pods, _ in containers(documents):
                controller = document["metadata"]["name"] == "oah-controller"
                assert pods["automountServiceAccountToken"] is (controller and asks)

    def test_every_server_has_health_probes(self, rendered: dict[str, list[Document]]) -> None:
        for documents in rendered.values():
            for _, _, container in containers(documents):
                if not container.get("ports"):
                    continue
                paths = {
                    probe: container[f"{probe}Probe"]["httpGet"]["path"]
                    for probe in ("startup", "readiness", "liveness")
                }
                readiness = "/readyz?exclude=redis" if container["name"] == "api" else "/readyz"
                assert paths == {"startup": "/healthz", "readiness": readiness, "liveness": "/healthz"}
                patience = container["livenessProbe"]["periodSeconds"] * container["livenessProbe"]["failureThreshold"]
                assert patience >= 60  # tolerate a busy process
                assert {port["name"] for port in container["ports"]} >= {"http"}

    def test_worker_pods_pass_doctor(self, rendered: dict[str, list[Document]]) -> None:
        seen = 0
        for documents in rendered.values():
            for _, pods, container in containers(documents):
                if container["name"] == "worker":
                    findings = list(check_pod_template(pods, drain=60, then="requeue"))
                    assert {finding.level for finding in findings} == {Level.OK}, findings
                    grace = int(environment(documents, container)["OAH_WORKER__DRAIN_GRACE_SECONDS"])
                    assert pods["terminationGracePeriodSeconds"] == grace + 30
                    seen += 1
        assert seen >= 9

    def test_container_environments_are_valid_settings(self, rendered: dict[str, list[Document]]) -> None:
        for name, documents in rendered.items():
            for _, _, container in containers(documents) if name != "base and components" else ():
                if container["name"] not in {"migrate"}:
                    settings(documents, container)

    def test_relay_listens_on_its_container_port(self) -> None:
        relay = {"enabled": True, "env": {"OAH_BUS__URL": "nats://nats:4222"}}
        documents = render({**GIVEN, "relay": relay, "networkPolicy": {"enabled": True}})
        (container,) = (each for _, _, each in containers(documents) if each["name"] == "relay")
        bus = settings(documents, container).bus
        assert container["args"] == ["oah-relay"]
        assert (bus.host, bus.port) == ("0.0.0.0", container["ports"][0]["containerPort"])
        assert bus.url.get_secret_value() == "nats://nats:4222"
        assert "oah-relay" in by_name(documents, "Service").keys() & by_name(documents, "NetworkPolicy").keys()

    def test_slack_bridge_is_one_pod_without_the_stores_passwords(self) -> None:
        documents = render({**GIVEN, "slack": {"enabled": True, "secret": "slack", "args": ["--channel", "C1=shop"]}})
        spec = by_name(documents, "Deployment")["oah-slack"]["spec"]
        (container,) = spec["template"]["spec"]["containers"]
        assert (spec["replicas"], spec["strategy"]) == (1, {"type": "Recreate"})
        assert container["args"] == ["oah", "slack", "run", "--channel", "C1=shop"]
        assert container["envFrom"] == [{"configMapRef": {"name": "oah"}}, {"secretRef": {"name": "slack"}}]
        assert container["env"] == [{"name": "OAH_API_URL", "value": "http://oah-api:8787"}]

    def test_listen_ports_match_container_ports(self, rendered: dict[str, list[Document]]) -> None:
        documents = rendered["chart production"]
        for _, _, container in containers(documents):
            found = settings(documents, container)
            ports = {port["name"]: port["containerPort"] for port in container.get("ports", ())}
            match container["name"]:
                case "worker":
                    assert (found.worker.host, found.worker.port) == ("0.0.0.0", ports["http"])
                case "controller":
                    assert (found.controller.host, found.controller.port) == ("0.0.0.0", ports["http"])
                case "gateway":
                    assert (found.gateway.host, found.gateway.port) == ("0.0.0.0", ports["nats"])
                    assert found.gateway.probe_port == ports["http"]
                case "api":
                    assert found.api_port == ports["http"]


class TestTogether:
    def test_agent_urls_point_to_existing_services(self, rendered: dict[str, list[Document]]) -> None:
        seen = 0
        for name, documents in rendered.items():
            services = by_name(documents, "Service")
            for _, _, container in containers(documents) if name != "base and components" else ():
                if container["name"] != "worker":
                    continue
                found = settings(documents, container)
                for url, scheme in ((found.api_url, "http"), (found.gateway.url, "nats")):
                    assert url is not None, name
                    parts = urlsplit(url)
                    assert parts.scheme == scheme and parts.hostname in services, (name, url)
                    assert parts.port in {port["port"] for port in services[parts.hostname]["spec"]["ports"]}, (
                        name,
                        url,
                    )
                    seen += 1
        assert seen >= 18

    def test_agent_urls_can_be_overridden(self) -> None:
        elsewhere = {"OAH_API_URL": "https://oah.example", "OAH_GATEWAY__URL": "nats://x:1"}
        for changes in ({"config": elsewhere}, {"worker": {"env": elsewhere}}):
            documents = render({**GIVEN, **changes})
            (worker,) = (each for _, _, each in containers(documents) if each["name"] == "worker")
            names = [each["name"] for each in worker["env"]]
            assert len(names) == len(set(names))
            assert environment(documents, worker).items() >= elsewhere.items()
        documents = render({**GIVEN, "gateway": {"enabled": False}})
        (worker,) = (each for _, _, each in containers(documents) if each["name"] == "worker")
        assert "OAH_GATEWAY__URL" not in environment(documents, worker)

    def test_services_budgets_and_monitors_find_their_pods(self, rendered: dict[str, list[Document]]) -> None:
        for name, documents in rendered.items():
            if name == "base and components":
                continue
            templates = [each["spec"]["template"] for each in documents if pods_of(each) and each["kind"] != "Pod"]
            for document in documents:
                wanted = _selected(document)
                if wanted is None:
                    continue
                found = [each for each in templates if wanted.items() <= each["metadata"]["labels"].items()]
                assert found, f"{name}: {document['kind']} {document['metadata']['name']}"
                for port in document["spec"].get("ports", ()) if document["kind"] == "Service" else ():
                    assert port["targetPort"] in {each["name"] for each in found[0]["spec"]["containers"][0]["ports"]}
            for monitor in by_name(documents, "ServiceMonitor").values():
                wanted = monitor["spec"]["selector"]["matchLabels"]
                services = [
                    each
                    for each in by_name(documents, "Service").values()
                    if wanted.items() <= each["metadata"]["labels"].items()
                    and any(port["name"] == "http" for port in each["spec"]["ports"])
                ]
                assert len(services) >= 4

    @pytest.mark.parametrize("name", ["chart staging", "chart production", "chart everything", "overlays/production"])
    def test_controller_role_grants_exactly_required_permissions(
        self, name: str, rendered: dict[str, list[Document]]
    ) -> None:
        documents = rendered[name]
        container = next(each for _, _, each in containers(documents) if each["name"] == "controller")
        found = settings(documents, container)
        assert found.scale.target == "kubernetes"
        pools = found.scale.pools or {found.scale.pool: found.kubernetes}
        wanted = [WorkloadSelector(own.kind, own.workload, {}) for own in pools.values()]
        needed = {
            (right.group, f"{right.resource}/{right.subresource}".strip("/"), right.name, right.verb)
            for right in (
                *(election_permissions(found.kubernetes.lease) if found.controller.election == "kubernetes" else ()),
                *scaling_permissions(wanted),
            )
        }
        given = {
            (group, resource, resource_name, verb)
            for rule in by_name(documents, "Role")["oah-controller"]["rules"]
            for group in rule["apiGroups"]
            for resource in rule["resources"]
            for resource_name in rule.get("resourceNames", [""])
            for verb in rule["verbs"]
        }
        assert given == needed
        (binding,) = by_name(documents, "RoleBinding").values()
        accounts = by_name(documents, "ServiceAccount")
        assert binding["subjects"][0]["name"] in accounts
        for pool, own in found.scale.pools.items():
            workers = next(each for _, _, each in containers(documents) if _serves(documents, each, pool))
            assert own.slots == settings(documents, workers).worker.slots
        for workload in wanted:
            assert workload.name in by_name(documents, str(workload.kind))

    def test_autoscaled_workloads_omit_replicas(self, rendered: dict[str, list[Document]]) -> None:
        documents = rendered["chart everything"]
        sizes = {name: each["spec"].get("replicas") for name, each in by_name(documents, "Deployment").items()}
        sizes |= {name: each["spec"].get("replicas") for name, each in by_name(documents, "StatefulSet").items()}
        workers = {name: size for name, size in sizes.items() if "-worker-" in name}
        assert workers == {
            "oah-worker-default": None,
            "oah-worker-keda": None,
            "oah-worker-hpa": None,
            "oah-worker-fixed": 3,
        }
        (scaled,) = by_name(documents, "ScaledObject").values()
        trigger = scaled["spec"]["triggers"][0]["metadata"]
        assert trigger["url"] == "http://oah-api.oah.svc:8787/v1/pools/keda/metric"
        assert trigger["targetValue"] == "8"
        metric = by_name(documents, "HorizontalPodAutoscaler")["oah-worker-hpa"]["spec"]["metrics"][0]["external"]
        assert metric["target"] == {"type": "AverageValue", "averageValue": "6"}
        actual = notes(EVERYTHING)
        assert "Pool keda: scaled by keda." in actual
        assert "Pool fixed: of a fixed size." in actual
        assert "replicas" not in by_name(rendered["overlays/production"], "StatefulSet")["oah-worker"]["spec"]

    def test_chart_matches_plain_manifests(self, rendered: dict[str, list[Document]]) -> None:
        chart, plain = ({**_processes(rendered[name])} for name in ("chart", "base"))
        for process, (pods, container) in plain.items():
            pods_here, here = chart[process]
            for key in ("args", "ports", "securityContext", "resources", "volumeMounts"):
                assert here[key] == container[key], (process, key)
            for key in ("startupProbe", "readinessProbe", "livenessProbe", "lifecycle"):
                assert here.get(key) == container.get(key), (process, key)
            assert pods_here["terminationGracePeriodSeconds"] == pods["terminationGracePeriodSeconds"]
            values_by_name = {each["name"]: each.get("value") for each in container.get("env", ())}
            actual = {each["name"]: each.get("value") for each in here.get("env") or ()}
            extra = {"OAH_CONTROLLER__ELECTION", "OAH_WORKER__DRAIN_THEN"}  # the chart sets these defaults explicitly
            assert {name: value for name, value in actual.items() if name not in extra} == values_by_name, process

    def test_migration_takes_pod_options_and_follows_its_settings_under_argo_cd(self) -> None:
        volume, mount = {"name": "ca", "secret": {"secretName": "ca"}}, {"name": "ca", "mountPath": "/certs"}
        options = {"volumes": [volume], "volumeMounts": [mount], "tolerations": [{"operator": "Exists"}]}
        documents = render({**GIVEN, "migration": {**options, "env": {"A": 1}, "podLabels": {"a": "b"}}})
        (job,) = (each for each in documents if each["kind"] == "Job")
        pod = pods_of(job)
        assert (pod["volumes"][-1], pod["containers"][0]["volumeMounts"][-1]) == (volume, mount)
        assert (pod["tolerations"], pod["containers"][0]["env"]) == (
            options["tolerations"],
            [{"name": "A", "value": "1"}],
        )
        assert job["metadata"]["annotations"]["argocd.argoproj.io/hook"] == "Sync"
        waves = {
            each["kind"]: int(each["metadata"].get("annotations", {}).get("argocd.argoproj.io/sync-wave", 0))
            for each in documents
        }
        assert waves["ConfigMap"] == waves["ServiceAccount"] < waves["Job"] < waves["Deployment"]

    def test_migration_runs_only_as_pre_upgrade_hook(self) -> None:
        (job,) = (each for each in render(GIVEN, upgrade=True) if each["kind"] == "Job")
        assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade"
        assert pods_of(job)["containers"][0]["args"] == ["oah", "db", "upgrade"]
        assert not [each for each in render({**GIVEN, "migration": {"enabled": False}}) if each["kind"] == "Job"]

    def test_large_numbers_render_as_integers(self) -> None:
        documents = render({**GIVEN, "config": {"OAH_GATEWAY__MAX_PENDING_BYTES": 67_108_864}, "worker": {"slots": 12}})
        config = by_name(documents, "ConfigMap")["oah"]["data"]
        assert config["OAH_GATEWAY__MAX_PENDING_BYTES"] == "67108864"

    def test_custom_resources_are_opt_in(self) -> None:
        assert not [each for each in render(GIVEN) if each["apiVersion"] in OTHERS]
        assert not [each for each in build(TREES / "base") if each["apiVersion"] in OTHERS]


def _selected(document: Document) -> dict[str, str] | None:
    match document["kind"]:
        case "Service":
            return document["spec"]["selector"]
        case "PodDisruptionBudget":
            return document["spec"]["selector"]["matchLabels"]
        case "NetworkPolicy":
            return document["spec"]["podSelector"]["matchLabels"]
        case _:
            return None


def _serves(documents: list[Document], container: Document, pool: str) -> bool:
    return container["name"] == "worker" and environment(documents, container)["OAH_WORKER__POOL"] == pool


def _processes(documents: list[Document]) -> dict[str, tuple[Document, Document]]:
    return {
        container["name"]: (pods, container)
        for document, pods, container in containers(documents)
        if document["kind"] in {"Deployment", "StatefulSet"}
    }


def test_dockerfile_matches_manifest_assumptions() -> None:
    text = (ROOT / "deploy" / "docker" / "Dockerfile").read_text()
    assert 'ENTRYPOINT ["tini", "--"]' in text  # PID 1 must reap, so manifests set only args
    assert "USER 10001:10001" in text
    assert '".[kubernetes,nats,oidc,otel,rocketmq,s3,slack]"' in text
    assert "useradd --uid 10002 --gid agent" in text
    for documents in (render(GIVEN), build(TREES / "base")):
        for _, _, container in containers(documents):
            assert "command" not in container
