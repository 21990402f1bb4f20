"""What Kubernetes knows about a single-use pool reaches its runs, its decisions and `oah doctor`."""

import threading
from dataclasses import replace
from datetime import timedelta

import pytest

from oah.bootstrap.scaling.autoscalers import build_autoscalers
from oah.cli.doctor.scaling import check_scaling
from oah.ports.resources import AttemptMeter
from tests.support import eventually
from tests.support.agents.scripted_agent import hold
from tests.support.harnesses.attempts import SkippingClock
from tests.support.mocks.kube_api import NAMESPACE, KubeApi
from tests.support.mocks.null_ports import NullResourceMonitor
from tests.support.samples.pod_statuses import NODE_PRESSURE, OVER_DISK, evicted, running, status, unscheduled, waiting

pytestmark = pytest.mark.expensive

POD = "disk1"  # the name of the site's first worker


class Meters(NullResourceMonitor):
    def __init__(self):
        self._meters = {}

    def begin(self, session_id, limits):
        self._meters[session_id] = AttemptMeter(limits)
        return self._meters[session_id]

    def meters(self):
        return dict(self._meters)


class Cluster:
    """A Deployment of one pod, and the controller that scales it."""

    def __init__(self, site, kube):
        self.site, self.kube, self.clock = site, kube, SkippingClock()
        kube.workload("Deployment", "pool", size=1, labels={})
        [name] = kube.pods_of("pool")
        pod = kube.objects.pop(("pods", name))
        pod["metadata"]["name"] = POD
        kube.put("pods", pod)
        self.change_leader()

    def change_leader(self):
        pool = {"kind": "Deployment", "workload": "pool", "single_use": True, "minimum": 1, "maximum": 1}
        settings = self.site.build_settings(
            "controller",
            scale={"target": "kubernetes", "pools": {"default": pool}},
            kubernetes={"api_url": self.kube.url, "namespace": NAMESPACE, "timeout_seconds": 30},
        )
        resources = replace(self.site.resources, settings=settings, clock=self.clock)
        [self.autoscaler] = build_autoscalers(resources, trust=timedelta(0))

    def show(self, state, *, after=5):
        self.kube.objects["pods", POD]["status"] = state
        self.run_pass(after)

    def run_pass(self, after=5):
        self.clock.skipped += after
        self.autoscaler()

    def start_worker(self):
        return self.site.start_worker(settings={"worker": {"single_use": True}}, resources=Meters())

    def findings(self):
        client = self.site.client
        return [(each.level, each.message) for each in check_scaling([], client.scale_decisions())]


@pytest.fixture
def cluster(site):
    with KubeApi().serving() as kube:
        yield Cluster(site, kube)


def queue_run(site):
    site.open_session()
    run = site.client.submit(site.session, "Work.")["id"]
    return lambda: site.client.run(run)["wait_reason"]


@pytest.mark.journey
def test_waiting_run_tells_a_starting_pod_from_one_that_cannot_start(site, cluster):
    reason = queue_run(site)
    for _ in range(2):
        cluster.show(status("Pending", waiting("ErrImagePull", "not found")))
        cluster.show(status("Pending", waiting("ImagePullBackOff", "oah:x")))
        cluster.change_leader()
    assert reason()["code"] == "no_worker"
    assert reason()["message"].endswith("new workers cannot start: container 'worker': ImagePullBackOff: oah:x")
    [decision] = site.client.scale_decisions()
    assert (decision["reason"], decision["outcome"]) == ("pods", "failed")
    [(level, message)] = cluster.findings()
    assert level == "error" and "ImagePullBackOff" in message

    cluster.show(status("Pending", waiting("ContainerCreating")))
    assert reason()["message"].endswith("a new worker is starting: ContainerCreating")
    assert cluster.findings() == [("ok", "pool default: a new worker is starting: ContainerCreating")]
    cluster.show(status("Running", running()))
    assert "start" not in reason()["message"] and len(site.client.scale_decisions()) == 2


def test_pod_without_a_node_gets_five_minutes_for_one_to_be_added(site, cluster):
    reason = queue_run(site)
    cluster.show(unscheduled())
    assert "a new worker is starting: Unschedulable" in reason()["message"]
    cluster.show(unscheduled(), after=300)
    assert "cannot start: Unschedulable: 0/3 nodes" in reason()["message"]
    creating = status("Pending", waiting("ContainerCreating"))
    for seconds, expected in ((0, "is starting"), (800, "is starting"), (100, f"kubectl describe pod {POD}")):
        cluster.show(creating, after=seconds)
        assert expected in reason()["message"]


def test_full_quota_is_quoted_although_there_is_no_pod(site, cluster):
    reason = queue_run(site)
    del cluster.kube.objects["pods", POD]
    refusal = {"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "exceeded quota: cpu"}
    cluster.kube.objects["deployments", "pool"]["status"]["conditions"] = [refusal]
    cluster.run_pass()
    assert reason()["message"].endswith("cannot start: FailedCreate: exceeded quota: cpu")


def kill_during_a_run(site, cluster):
    worker, halted = cluster.start_worker(), threading.Event()
    site.agent.will([lambda turn: worker.halt(halted.set)])
    run = site.submit()
    assert halted.wait(60)
    site.store.recovery.record_shutdown(worker.id)  # The kubelet sends SIGTERM first.
    return run


def test_pod_evicted_for_its_own_disk_fails_its_run_once(site, cluster):
    run = kill_during_a_run(site, cluster)
    cluster.kube.refuse("DELETE", 403)
    eventually(lambda: cluster.show(evicted(OVER_DISK)) or site.status(run) == "failed")
    result = site.result(run)
    assert result["code"] == "disk_limit" and "200Mi" in result["error"]["message"]
    cluster.run_pass()
    assert (cluster.kube.deleted, len(site.client.attempts(run))) == ([POD], 1)


@pytest.mark.journey
def test_dead_pod_stays_until_a_later_pass_has_failed_its_run(site, cluster, monkeypatch):
    run = kill_during_a_run(site, cluster)
    owners = site.resources.store.owners
    outdated = [replace(each, token="earlier") for each in owners.list_owners_by_name(POD)]
    with monkeypatch.context() as patch:
        patch.setattr(type(owners), "list_owners_by_name", lambda *_: outdated)
        cluster.show(evicted(OVER_DISK))
    assert (cluster.kube.deleted, site.status(run)) == ([], "running")
    eventually(lambda: cluster.run_pass() or cluster.kube.deleted == [POD])
    assert site.result(run)["code"] == "disk_limit"


def test_pod_evicted_for_its_node_leaves_its_run_to_recovery(site, cluster):
    run = kill_during_a_run(site, cluster)
    cluster.show(evicted(NODE_PRESSURE))
    assert (cluster.kube.deleted, site.status(run)) == ([POD], "running")


def test_busy_pod_keeps_its_node_and_its_run_hears_of_a_sidecars_restart(site, cluster):
    def annotations():
        return cluster.kube.get("pods", POD)["metadata"].get("annotations") or {}

    worker = cluster.start_worker()
    cluster.show(status("Running", running()))
    assert not annotations()
    site.agent.will([hold])
    run = site.submit()
    site.agent.await_hold()
    eventually(lambda: cluster.run_pass() or annotations().get("karpenter.sh/do-not-disrupt") == "true")

    restarted = status("Running", running(), running("postgres", restarts=1, ended="OOMKilled"))
    cluster.show(restarted)
    eventually(lambda: worker.context.resources.meters()[site.session].warnings)
    site.client.cancel(run)
    [warning] = site.result(run)["warnings"]
    assert "'postgres'" in warning and "OOMKilled" in warning
    cluster.change_leader()
    cluster.show(restarted)
    assert [each["action"] for each in site.client.audit()].count("worker.warn") == 1
