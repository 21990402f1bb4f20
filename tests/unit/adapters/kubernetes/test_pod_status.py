"""What a pod's status says about its start, its restarts and its end."""

import pytest

from oah.adapters.kubernetes import pod_status
from oah.core.model.scaling.pods import Restart, StartStage
from tests.support.samples.pod_statuses import (
    EARLIER,
    NEVER_READY,
    NODE_PRESSURE,
    NODE_SILENT,
    OVER_DISK,
    READY,
    UNREADY,
    VOLUME_ELSEWHERE,
    evicted,
    running,
    status,
    terminated,
    unscheduled,
    waiting,
)

STARTING, UNSCHEDULED, FAILING = StartStage
INITIALIZING = waiting("PodInitializing")
VOLUMES = [{"name": "data", "emptyDir": {}}, {"name": "shm", "emptyDir": {"medium": "Memory"}}]


def pod(state, **metadata):
    return {"metadata": {"name": "p", **metadata}, "spec": {"volumes": VOLUMES}, "status": state}


@pytest.mark.parametrize(
    ("state", "stage", "quote"),
    [
        (status("Pending"), STARTING, "Pending"),
        (status("Pending", waiting("ContainerCreating")), STARTING, "ContainerCreating"),
        (status("Pending", INITIALIZING, running("db", started=False, restarts=1)), STARTING, "PodInitializing"),
        (status("Pending", INITIALIZING, terminated("Completed", 0) | {"restartCount": 5}), STARTING, "PodInit"),
        (status("Running", running(started=False)), STARTING, "Running"),
        (unscheduled(), UNSCHEDULED, "Insufficient cpu"),
        (status("Pending", waiting("ImagePullBackOff", 'pulling "oah:x"')), FAILING, 'BackOff: pulling "oah:x"'),
        (status("Pending", waiting("CreateContainerConfigError", "no secret")), FAILING, "no secret"),
        (status("Pending", INITIALIZING, waiting("CrashLoopBackOff", name="db")), FAILING, "'db': CrashLoopBackOff"),
        (status("Running", running(started=False, restarts=2)), FAILING, "2 times"),
    ],
)
def test_pod_without_a_worker_says_why(state, stage, quote):
    start = pod_status.read_start(pod(state))
    assert start.stage is stage and quote in start.reason


@pytest.mark.parametrize("sidecars", [[], [waiting("CrashLoopBackOff", name="db")]])
def test_pod_whose_worker_runs_has_started(sidecars):
    assert pod_status.read_start(pod(status("Running", running(restarts=4), *sidecars))) is None


@pytest.mark.parametrize(
    ("state", "code"),
    [
        (evicted(OVER_DISK), "disk_limit"),
        (evicted('Container worker exceeded its local ephemeral storage limit "200Mi". '), "disk_limit"),
        (evicted('Usage of EmptyDir volume "data" exceeds the limit "1Gi". '), "disk_limit"),
        (evicted('Usage of EmptyDir volume "shm" exceeds the limit "1Gi". '), "memory_limit"),
        (status("Failed", terminated("OOMKilled", 137)), "memory_limit"),
        (evicted(NODE_PRESSURE), None),
        (evicted("The node was low on resource: memory."), None),
        (status("Failed", terminated("OOMKilled", 137), reason="Terminated"), None),
        (status("Succeeded", terminated("Completed", 0)), None),
    ],
)
def test_only_a_pods_own_limit_is_its_runs_fault(state, code):
    error = pod_status.read_pod(pod(state)).error
    assert (error and error.code) == code
    assert not pod_status.is_vanishing(pod(state))
    assert pod_status.is_vanishing(pod(state, deletionTimestamp=EARLIER)) is (code is None)


@pytest.mark.parametrize(
    ("state", "reported", "containers"),
    [
        (status("Running", running(), running("db", restarts=1, ended="Error")), None, ["db"]),
        (status("Running", running(), running("db", restarts=1, ended="Error")), "1", []),
        (status("Running", running(), running("db", restarts=2, ended="Error")), "1", ["db"]),
        (status("Running", running(), running("db", restarts=1, ended="Error", at=EARLIER)), None, []),
        (status("Pending", INITIALIZING, running("db", restarts=1, ended="Error")), None, []),
        (status("Running", running(restarts=1, ended="OOMKilled")), None, ["worker"]),
        (status("Running", running(restarts=1, ended="OOMKilled", started=False)), None, []),
        (status("Running", running(restarts=1, ended="Error")), None, []),
    ],
)
def test_restart_is_listed_until_it_is_reported(state, reported, containers):
    restarts = pod_status.read_pod(pod(state, annotations={"restarts.oah/db": reported})).restarts
    assert [each.container for each in restarts] == containers


def test_restart_has_its_cause():
    state = status("Running", running(), running("db", restarts=3, ended="OOMKilled"))
    assert pod_status.read_pod(pod(state)).restarts == (Restart("db", 3, "OOMKilled, exit code 137"),)


@pytest.mark.parametrize("name", pod_status.KEEP_NODE)
def test_pools_own_annotation_for_node_autoscalers_stands(name):
    assert pod_status.read_pod(pod(status("Running"))).may_be_moved
    assert not pod_status.read_pod(pod(status("Running"), annotations={name: "false"})).may_be_moved


@pytest.mark.parametrize(
    ("state", "claim", "obstacle"),
    [
        (READY, "data-p", "worker_silent"),
        (UNREADY, "data-p", "worker_silent"),
        (NODE_SILENT, "data-p", "node_silent"),
        (NEVER_READY, "data-p", None),
        (VOLUME_ELSEWHERE, "data-p", "volume_elsewhere"),
        (VOLUME_ELSEWHERE, "shared", "not_started"),
        (unscheduled(), "data-p", "not_started"),
        (status("Pending", waiting("ContainerCreating")), "data-p", "not_started"),
        (status("Pending", waiting("ErrImagePull")), "data-p", None),
        (status("Running", running(started=False)), "data-p", None),
    ],
)
def test_status_explains_a_workers_silence(state, claim, obstacle):
    spec = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]}
    assert pod_status.read_place(pod(state) | {"spec": spec}).obstacle == obstacle
