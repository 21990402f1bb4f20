"""Chart values for pools, storage and the network. tests/system/test_cluster.py runs the chart."""

import helm_python
import pytest

from tests.support.checks.manifests import CHART, TREES, build, by_name, containers, notes, render, settings

SECRET = {"secret": {"existing": "oah"}}
DIGEST = "sha256:" + "a" * 64


def worker_pods(**values):
    workloads = by_name(render(SECRET | values), "StatefulSet").values()
    return {each["metadata"]["labels"]["pool"]: each["spec"]["template"]["spec"] for each in workloads}


def test_pool_image_inherits_a_digest_only_for_the_same_image():
    pods = worker_pods(image={"digest": DIGEST}, pools={"4090": {"image": {"repository": "gpu", "tag": "v2"}}})
    assert {pool: pod["containers"][0]["image"] for pool, pod in pods.items()} == {
        "default": f"oah@{DIGEST}",
        "4090": "gpu:v2",
    }


@pytest.mark.parametrize(
    ("kind", "length", "warns"), [("StatefulSet", 52, False), ("StatefulSet", 53, True), ("Deployment", 53, False)]
)
def test_pool_name_that_is_too_long_for_its_pods_gets_a_warning(kind, length, warns):
    values = {"fullnameOverride": "a" * (length - len("-worker-default")), "worker": {"kind": kind}}
    assert ("more than 52 characters" in notes(SECRET | values)) is warns


def test_single_sign_on_configures_the_api_and_the_links():
    oidc = {"issuer": "https://id.example.test", "clientId": "123", "consoleUrl": "https://oah.example.test"}
    with pytest.raises(helm_python.HelmError, match="a rule in access"):
        render(SECRET | {"api": {"oidc": oidc}})
    oidc["access"] = [{"email": "*@example.test", "scope": "read"}]
    documents = render(SECRET | {"api": {"oidc": oidc}})
    [api] = [each for name, each in by_name(documents, "Deployment").items() if name.endswith("-api")]
    loaded = settings(documents, api["spec"]["template"]["spec"]["containers"][0])
    assert (loaded.oidc.client_id, loaded.oidc.access[0].email) == ("123", "*@example.test")
    assert loaded.oidc.console_url == loaded.watch.console_url == oidc["consoleUrl"]
    documents = render(SECRET | {"api": {"oidc": oidc | {"existingSecret": "sso-client"}}})
    assert [each["metadata"] for each in documents if "sso-client" in str(each)] == [api["metadata"]]


def test_pool_overrides_security_runtime_and_init_containers():
    extras = {"runtimeClassName": "gvisor", "initContainers": [{"name": "clone", "image": "git"}]}
    pools = {"default": {"securityContext": {"readOnlyRootFilesystem": False}}, "root": {"restricted": False, **extras}}
    pods = worker_pods(worker={"restricted": True, "podSecurityContext": {"fsGroup": 7}}, pools=pools)
    assert pods["default"]["securityContext"].items() >= {"runAsNonRoot": True, "fsGroup": 7}.items()
    assert pods["default"]["containers"][0]["securityContext"]["readOnlyRootFilesystem"] is False
    assert pods["root"]["containers"][0]["securityContext"]["runAsUser"] == 0
    assert pods["root"].items() >= extras.items()


def test_pool_with_a_user_namespace_gets_an_unmasked_proc():
    pods = worker_pods(pools={"default": {}, "private": {"userNamespace": True}})
    found = {
        name: (pod.get("hostUsers"), pod["containers"][0]["securityContext"].get("procMount"))
        for name, pod in pods.items()
    }
    assert found == {"default": (None, None), "private": (False, "Unmasked")}


def test_user_namespace_is_refused_for_a_restricted_pool():
    with pytest.raises(helm_python.HelmError, match="restricted never admits"):
        worker_pods(worker={"userNamespace": True, "restricted": True})


@pytest.mark.parametrize("scaling", [{"by": "hpa", "minimum": 0}, {"by": "keda", "minimum": 11}])
def test_impossible_minimum_is_refused(scaling):
    with pytest.raises(helm_python.HelmError, match=r"scaling\.minimum"):
        worker_pods(worker={"scaling": scaling})


@pytest.mark.parametrize(
    ("source", "store"),
    [
        ({}, "database://"),
        ({"sharedStorage": {"enabled": True}}, "/var/lib/oah-shared/blobs"),
        ({"config": {"OAH_BLOBS_DIR": "/mnt"}}, "/mnt"),
        ({"config": {"OAH_BLOBS_URL": "s3://bucket"}}, "s3://bucket"),
        ("overlays/development", "database://"),
        ("overlays/production", "/var/lib/oah-shared/blobs"),
    ],
)
def test_writer_reader_and_pruner_share_one_blob_store(source, store):
    documents = build(TREES / source) if isinstance(source, str) else render(SECRET | source)
    found = [
        settings(documents, each)
        for _, _, each in containers(documents)
        if each["name"] in {"api", "worker", "controller"}
    ]
    assert [(each.blobs_url or str(each.blobs), each.homes_mode) for each in found] == [(store, "archived")] * 3
    assert not by_name(documents, "Secret")


def test_worker_egress_allows_dns_and_pods_without_ip_blocks():
    for documents in (render(SECRET | {"networkPolicy": {"enabled": True}}), build(TREES / "overlays/production")):
        egress = by_name(documents, "NetworkPolicy")["oah-worker"]["spec"]["egress"]
        assert {"to": [{"namespaceSelector": {}}]} in egress
        assert {"ports": [{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}]} in egress


def test_each_pool_is_selected_only_by_the_policy_with_its_egress_rules():
    own = [{"ports": [{"port": 5432}]}]
    common = [{"ports": [{"port": 443}]}]
    values = {"networkPolicy": {"enabled": True, "workerEgress": common}, "pools": {"4090": {"egress": own}}}
    documents = render(SECRET | values)

    def find_policy(pool):
        labels = by_name(documents, "StatefulSet")[f"oah-worker-{pool}"]["spec"]["template"]["metadata"]["labels"]
        policies = [each["spec"] for each in by_name(documents, "NetworkPolicy").values()]
        [policy] = [each for each in policies if selects(each["podSelector"], labels)]
        return policy

    def selects(selector, labels):
        rules = selector.get("matchExpressions", [])
        passes = all((labels[rule["key"]] in rule["values"]) == (rule["operator"] == "In") for rule in rules)
        return passes and selector["matchLabels"].items() <= labels.items()

    assert (find_policy("4090")["egress"], find_policy("default")["egress"]) == (own, common)
    assert find_policy("4090")["ingress"] == find_policy("default")["ingress"]


def test_egress_rules_without_network_policies_are_refused():
    with pytest.raises(helm_python.HelmError, match=r"networkPolicy\.enabled"):
        worker_pods(pools={"java": {"egress": [{"ports": [{"port": 443}]}]}})


def test_unread_series_are_dropped_only_for_single_use_pools_and_on_request():
    def find_relabelings(**options):
        metrics = {"serviceMonitor": {"enabled": True, **options}}
        documents = render(SECRET | {"metrics": metrics, "pools": {"java": {"singleUse": True}}})
        assert "oah-worker-java" in by_name(documents, "Service")
        return by_name(documents, "ServiceMonitor")["oah"]["spec"]["endpoints"][0].get("metricRelabelings")

    assert find_relabelings() is None
    mark, drop, unmark = find_relabelings(trimSingleUse=True)
    assert {"oah_worker_info", "oah_worker_holds_unsaved", "oah_sql_seconds_sum"} < set(mark["regex"].split("|"))
    assert "oah_sql_seconds_bucket" not in mark["regex"]
    assert drop == {"action": "drop", "sourceLabels": ["service", mark["targetLabel"]], "regex": "(oah-worker-java);"}
    assert unmark == {"action": "labeldrop", "regex": mark["targetLabel"]}


def test_chart_can_be_copied_on_its_own():
    """It holds copies of the alerts and dashboards, which `make reference` refreshes."""
    assert [path for path in CHART.rglob("*") if path.is_symlink()] == []


def test_reused_values_of_an_older_chart_may_lack_new_keys():
    absent = dict.fromkeys(["image", "restricted", "securityContext", "podSecurityContext", "initContainers"])
    assert list(worker_pods(relay=None, worker=absent, networkPolicy={"enabled": True})) == ["default"]


def test_single_use_pool_is_an_ephemeral_deployment_whose_pods_the_controller_may_delete():
    def may_delete(documents):
        return any("delete" in rule["verbs"] for rule in by_name(documents, "Role")["oah-controller"]["rules"])

    assert not may_delete(render(SECRET | {"worker": {"kind": "Deployment", "scaling": {"by": "controller"}}}))
    documents = render(SECRET | {"pools": {"java": {"singleUse": True, "scaling": {"spares": 0}}}})
    assert may_delete(documents)
    assert list(by_name(documents, "StatefulSet")) == ["oah-worker-default"]
    pods = {name: each["spec"]["template"]["spec"] for name, each in by_name(documents, "Deployment").items()}
    assert pods["oah-worker-java"]["volumes"] == [{"name": "data", "emptyDir": {}}]
    assert settings(documents, pods["oah-worker-java"]["containers"][0]).worker.single_use
    [pool] = settings(documents, pods["oah-controller"]["containers"][0]).scale.pools.values()
    assert (pool.single_use, pool.spares, pool.slots) == (True, 0, 1)


@pytest.mark.parametrize(
    "values",
    [
        {"scaling": {"by": "keda"}},
        {"scaling": {"by": "hpa"}},
        {"persistence": {"enabled": True}},
        {"kind": "StatefulSet"},
        {"replicas": 5},
        {"slots": 4},
    ],
)
def test_single_use_pool_refuses_values_that_it_cannot_apply(values):
    with pytest.raises(helm_python.HelmError, match="pool java: singleUse"):
        render(SECRET | {"pools": {"java": {"singleUse": True, **values}}})


def test_evaluation_stores_get_a_generated_secret_and_exclude_other_stores():
    documents = render({"evaluation": {"enabled": True}})
    secrets = {name: each["stringData"] for name, each in by_name(documents, "Secret").items()}
    assert f":{secrets['oah-stores']['password']}@oah-postgres" in secrets["oah"]["OAH_DATABASE_URL"]
    assert len(secrets["oah"]["OAH_SECRETS_KEY"]) >= 32
    assert {"oah-postgres", "oah-valkey"} <= by_name(documents, "Service").keys()
    with pytest.raises(helm_python.HelmError, match="starts its own stores"):
        render(SECRET | {"evaluation": {"enabled": True}})


def test_seccomp_profile_is_opt_in_and_yields_to_a_pools_own():
    own = {"type": "RuntimeDefault"}
    pods = worker_pods(seccomp={"enabled": True}, pools={"own": {"securityContext": {"seccompProfile": own}}})
    profiles = {pool: pod["containers"][0]["securityContext"]["seccompProfile"] for pool, pod in pods.items()}
    assert profiles == {"default": {"type": "Localhost", "localhostProfile": "oah/worker-v1.json"}, "own": own}
    assert by_name(render(SECRET | {"seccomp": {"enabled": True}}), "DaemonSet")
    assert not by_name(render(SECRET), "DaemonSet")


@pytest.mark.parametrize(
    ("worker", "pool", "grace", "unavailable"),
    [
        ({}, {"singleUse": True}, 14400, 0),
        ({"singleUse": True}, {"drainGraceSeconds": 0}, 0, 0),
        ({"drainGraceSeconds": 20}, {"singleUse": True}, 20, 0),
        ({}, {"kind": "Deployment"}, 60, 1),
    ],
)
def test_only_single_use_pods_finish_their_runs_in_an_upgrade_by_default(worker, pool, grace, unavailable):
    documents = render(SECRET | {"worker": worker, "pools": {"default": pool}})
    spec = by_name(documents, "Deployment")["oah-worker-default"]["spec"]
    pod = spec["template"]["spec"]
    assert spec["strategy"]["rollingUpdate"]["maxUnavailable"] == unavailable
    assert settings(documents, pod["containers"][0]).worker.drain_grace_seconds == grace
    assert pod["terminationGracePeriodSeconds"] == grace + 30


def test_disk_size_is_requested_and_reaches_the_guard_of_pods_without_a_volume():
    documents = render(SECRET | {"pools": {"small": {"singleUse": True, "diskSize": "2Gi"}}})
    [small] = by_name(documents, "Deployment")["oah-worker-small"]["spec"]["template"]["spec"]["containers"]
    [kept] = by_name(documents, "StatefulSet")["oah-worker-default"]["spec"]["template"]["spec"]["containers"]
    assert small["resources"] == {
        "requests": {"cpu": "1", "memory": "1Gi", "ephemeral-storage": "2Gi"},
        "limits": {"memory": "8Gi", "ephemeral-storage": "2Gi"},
    }
    assert settings(documents, small).worker.disk_bytes and not settings(documents, kept).worker.disk_bytes


def test_cluster_can_assign_the_user_ids():
    assert "10001" in str(render(SECRET | {"worker": {"restricted": True}}))
    assert "10001" not in str(render(SECRET | {"worker": {"restricted": True}, "fixedUserIds": False}))


def test_every_role_takes_a_sidecar_and_a_variable_from_a_secret():
    sidecar = {"name": "sql-proxy", "image": "proxy", "restartPolicy": "Always"}
    source = {"valueFrom": {"secretKeyRef": {"name": "db-app", "key": "uri"}}}
    role = {"initContainers": [sidecar], "env": {"OAH_DATABASE_URL": source}}
    values = dict.fromkeys(("api", "controller", "gateway", "migration", "worker"), role)
    found = list(containers(render(SECRET | values | {"relay": role | {"enabled": True}})))
    assert {each["name"] for _, _, each in found} == {
        "api",
        "controller",
        "gateway",
        "migrate",
        "relay",
        "test",
        "worker",
    }
    for _, pod, container in found:
        assert pod["initContainers"] == [sidecar]
        assert container["env"][-1] == {"name": "OAH_DATABASE_URL", **source}
    with pytest.raises(helm_python.HelmError, match="valueFrom"):
        render(SECRET | {"api": {"env": {"OAH_DATABASE_URL": source["valueFrom"]}}})


def test_pool_replaces_the_source_of_a_variable():
    default, own = ({"valueFrom": {kind: {"name": "n", "key": "k"}}} for kind in ("secretKeyRef", "configMapKeyRef"))
    pools = {"default": {"env": {"A": own, "B": "", "C": own}}}
    pod = worker_pods(worker={"env": {"A": default, "B": default, "C": "text"}}, pools=pools)["default"]
    assert pod["containers"][0]["env"][-3:] == [{"name": "A", **own}, {"name": "B", "value": ""}, {"name": "C", **own}]


def test_listen_address_applies_to_every_listener():
    documents = render(SECRET | {"listenAddress": "::", "relay": {"enabled": True}})
    servers = [str(container) for _, _, container in containers(documents) if "ports" in container]
    assert len(servers) == 5
    assert all("'::'" in server and "0.0.0.0" not in server for server in servers)


def test_workers_have_a_disruption_budget_only_if_their_pool_asks():
    def list_budgets(documents):
        return [name.rpartition("worker")[2] for name in by_name(documents, "PodDisruptionBudget") if "worker" in name]

    assert list_budgets(render(SECRET | {"pools": {"gpu": {"pdb": {"enabled": True}}}})) == ["-gpu"]
    assert list_budgets(build(TREES / "base")) == []
