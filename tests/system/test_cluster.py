"""Install the chart and the kustomize overlay on a real control plane, and use them as the Kubernetes guide says."""

import compileall
import contextlib
import os
import signal
from pathlib import Path

import pytest
import yaml
from psycopg.conninfo import conninfo_to_dict

from oah.adapters.mock_model import mock_model
from oah.testing.profiles import TESTING_AGENTS
from tests.support.agents import real_agents
from tests.support.cluster import guide
from tests.support.cluster.control_plane import start_control_plane
from tests.support.cluster.installation import READ, SMALL, WRITE, Installation, until
from tests.support.cluster.kubelet import Kubelet
from tests.support.servers.servers_s3 import BUCKET, CREDENTIALS, object_names, seaweedfs
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(1200)

SHORT_RETENTION = (
    "OAH_RETENTION__EVERY_SECONDS=1 OAH_RETENTION__RECORDINGS_DAYS=0.00001 OAH_RETENTION__HOMES_DAYS=0.00001"
)
SERVICE_MONITOR_CRD = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  names: {kind: ServiceMonitor, plural: servicemonitors}
  scope: Namespaced
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    umask = os.umask(0o022)  # pods of other users read these files
    compileall.compile_dir(ROOT / "oah", quiet=1)  # pods cannot write bytecode
    with start_control_plane(tmp_path_factory.mktemp("control-plane")) as started:
        yield started
    os.umask(umask)


@pytest.fixture
def namespace(plane, postgres_server, valkey_server, tmp_path):
    """Return a function that creates a namespace with a Pod Security level and the Secret `oah`."""
    database = postgres_server.create(template="template0")
    postgres = Path(conninfo_to_dict(postgres_server.url(database))["host"], ".s.PGSQL.5432")
    valkey_server.reset()
    valkey_server.socket.chmod(0o777)
    mounts = {"/run/.s.PGSQL.5432": postgres, "/run/redis.sock": valkey_server.socket}
    urls = {
        "OAH_DATABASE_URL": f"postgresql://postgres@/{database}?host=/run",
        "OAH_REDIS_URL": "unix:///run/redis.sock",
    }

    def create(name, level="baseline", **secrets):
        oah = Installation(plane, name, stack.enter_context(Kubelet(plane, name, tmp_path, mounts)), stack, urls)
        if level is None:  # the test creates the namespace itself
            return oah
        oah.kubectl(f"create namespace {name}")
        oah.kubectl(f"label namespace {name} pod-security.kubernetes.io/enforce={level}")
        oah.secret("oah", urls | secrets)
        return oah

    with contextlib.ExitStack() as stack:
        yield create
    postgres_server.drop(database)


def follow_guide(oah, directory, model):
    """Run the guide's commands with fewer replicas and a mock model. Return the IDs of its session and first run."""
    shell = guide.GuideShell(
        oah,
        directory,
        {
            "-n oah": "-n guide",
            "namespace oah": "namespace guide",
            "postgresql://…": oah.urls["OAH_DATABASE_URL"],
            "redis://…": oah.urls["OAH_REDIS_URL"],
            "API_KEY=…": "API_KEY=sk-ant-dummy-key-for-the-mock-model",
            "-f oah-values.yaml": f"-f oah-values.yaml --set {SMALL}",
            "oah session create": f"oah session create --env ANTHROPIC_BASE_URL={model.url}",
            '"Create hello.txt"': """'periwinkle [[use:Write {"file_path": "hello.txt", "content": "hi"}]]'""",
        },
    )
    for command in guide.commands("Install with your own stores"):
        shell.run(command)
    oah.await_rollout()
    *_, output = map(shell.run, guide.commands("Continue a session after a restart"))
    assert "periwinkle" in output, "the last command prints the recording"
    return shell.variables["session"], shell.variables["run"]


def test_guide_keeps_an_agents_conversation_files_and_recording_across_an_upgrade(namespace, tmp_path):
    oah, values = namespace("guide", level=None), yaml.safe_load(guide.VALUES)
    values["worker"]["pdb"] = {"enabled": True}
    oah.kubelet.agent_bins += [real_agents.install("claude-code"), real_agents.node().parent]
    with mock_model() as model:
        session, first = follow_guide(oah, tmp_path / "clone", model)
        oah.check_artifacts(oah.client.create_session("shell")["id"])
        recording = oah.client.recording(first)

        oah.kubectl("scale sts/oah-worker-default --replicas=2")
        with pytest.raises(AssertionError, match="First run: kubectl -n guide scale"):
            oah.deploy(values, "--set worker.replicas=3")
        assert "keep their size (20Gi)" in oah.deploy(values, "--set image.tag=next,worker.persistence.size=50Gi")
        oah.await_rollout()
        assert [pod.container["image"].rpartition(":")[2] for pod in oah.kubelet.running("oah-worker")] == ["next"] * 2

        # Continue on the worker that has never seen the session. A drained worker uses up the disruption budget.
        (original,) = (each for each in oah.client.workers() if each["name"].endswith("-0") and not each["draining"])
        oah.client.drain(original["id"], stay=True)
        oah.kubectl("wait pod/oah-worker-default-0 --for=condition=Ready=False --timeout=120s")
        oah.kubectl("wait pdb/oah-worker-default --for=jsonpath={.status.disruptionsAllowed}=0 --timeout=120s")
        second = oah.complete(session, "marigold")
        assert oah.client.attempts(second)[-1]["agent"] == "resumed"
        assert any("marigold" in each.last and "periwinkle" in str(each.texts) for each in model.requests)
    assert list((oah.kubelet.disks / "data-oah-worker-default-1").rglob("hello.txt"))
    assert b"periwinkle" in recording and oah.client.recording(first) == recording


def test_upgrade_keeps_a_scale_to_zero_until_the_values_change(plane):
    oah = Installation(plane, "zero", kubelet=None, stack=None, urls={})
    workloads = "deploy/oah-api sts/oah-worker-default"

    def upgrade(options=""):
        oah.deploy({"migration": {"enabled": False}}, f"--create-namespace {options}")
        return oah.kubectl(f"get {workloads} -o jsonpath={{.items[*].spec.replicas}}").split()

    assert upgrade() == ["1", "1"]
    oah.kubectl(f"scale {workloads} --replicas=0")
    assert [upgrade("--set image.tag=next"), upgrade()] == [["0", "0"]] * 2
    assert upgrade("--set worker.replicas=2") == ["0", "2"]

    # A pool that its autoscaler has emptied gets its fixed size back.
    upgrade("--set worker.scaling.by=controller")
    oah.kubectl("scale sts/oah-worker-default --replicas=0")
    assert upgrade() == ["0", "1"]


def test_restricted_pool_on_s3_survives_scaling_to_zero_and_a_lost_pod(namespace):
    oah = namespace("restricted", "restricted", **CREDENTIALS)
    with seaweedfs() as endpoint:
        scaling = {"everySeconds": 1, "downWindow": 3, "upCooldownSeconds": 1, "downCooldownSeconds": 3}
        oah.deploy(
            {
                "config": {"OAH_BLOBS_URL": f"s3://{BUCKET}?endpoint={endpoint}"},
                "controller": {"election": "kubernetes", "scaling": scaling},
                "worker": {"restricted": True, "kind": "Deployment"},
                "pools": {"elastic": {"scaling": {"by": "controller", "minimum": 0, "maximum": 1}}},
            }
        )
        oah.await_rollout("deploy")
        fixed, elastic = (oah.client.create_session("shell", pool=pool)["id"] for pool in ("default", "elastic"))
        for session in (elastic, fixed):
            assert oah.output(session, f"{WRITE}; id -u") == ["10001"]
        oah.check_artifacts(fixed)
        oah.check_isolation(fixed)

        oah.pod("oah-worker-default").send(signal.SIGKILL)
        until(lambda: not oah.kubelet.running("oah-worker-elastic"), "the pool shrinks to zero")
        for session in (elastic, fixed):
            assert oah.output(session, READ) == ["work", "home"]
            oah.client.close_session(session)
        assert oah.doctor("oah-controller").items() >= {"blobs": "ok", "data_dir": "ok"}.items()

        def stored_kinds():
            return {name.removeprefix(".segments/").split("/")[0] for name in object_names(endpoint)}

        assert stored_kinds() >= {"recordings", "homes"}
        oah.kubectl(f"set env deploy/oah-controller {SHORT_RETENTION}")
        until(lambda: not stored_kinds() & {"recordings", "homes"}, "retention deletes the objects")


def test_shared_volume_works_across_uids_and_a_broken_pool_is_not_ready(namespace):
    oah = namespace("shared")
    without_setuid = {"capabilities": {"add": ["FOWNER", "SETGID", "KILL", "CHOWN", "DAC_OVERRIDE"]}}
    oah.deploy({"sharedStorage": {"enabled": True}, "pools": {"4090": {"securityContext": without_setuid}}})
    oah.await_rollout("deploy/oah-api sts/oah-worker-default")
    session = oah.client.create_session("shell")["id"]
    oah.check_artifacts(session)
    oah.check_isolation(session)
    assert oah.output(session, f"{WRITE}; id -u; test -e /var/lib/oah-shared/blobs/recordings || echo private") == [
        "10002",
        "private",
    ]
    inherited = int(Path("/proc/self/oom_score_adj").read_text())
    assert oah.output(session, "cat /proc/self/oom_score_adj") == [str(min(inherited + 500, 1000))]

    def refusal():
        response = oah.kubelet.probe(oah.pod("oah-worker-4090"))
        return response is not None and response.status_code == 503 and "cannot start agents" in response.text

    until(refusal, "the readiness probe names the problem")
    assert [each["pool"] for each in oah.client.workers()] == ["default"]
    assert [oah.doctor(f"oah-worker-{pool}")["spawn"] for pool in ("4090", "default")] == ["error", "ok"]

    oah.kubectl("rollout restart sts/oah-worker-default")
    oah.await_rollout("sts/oah-worker-default")
    assert oah.output(session, READ) == ["work", "home"]

    blobs = oah.kubelet.disks / "oah-shared/blobs"
    assert list(blobs.rglob("*.cast")) and list(blobs.rglob("*.snapshot"))
    assert (blobs / "recordings").is_dir() and blobs.stat().st_mode & 0o007 == 0
    oah.client.close_session(session)
    oah.kubectl(f"set env deploy/oah-controller {SHORT_RETENTION}")
    until(lambda: not [*(blobs / "recordings").iterdir(), *(blobs / "homes").iterdir()], "retention deletes the files")


def test_kustomize_overlay_uses_the_existing_secret_and_migrates_first(namespace):
    oah = namespace("oah")
    oah.plane.run("kubectl create -f -", SERVICE_MONITOR_CRD)  # a prerequisite of the production overlay
    oah.kubectl("apply -k deploy/kubernetes/overlays/development")
    oah.await_rollout()
    oah.check_artifacts(oah.client.create_session("shell")["id"])

    oah.kubectl("delete job oah-migrate --ignore-not-found")
    assert oah.kubectl("apply -k deploy/kubernetes/overlays/production -l process=migrate -o name").split() == [
        "job.batch/oah-migrate"
    ]
    oah.kubectl("wait job/oah-migrate --for=condition=complete --timeout=240s")
    oah.kubectl("apply -k deploy/kubernetes/overlays/production --dry-run=server")


def test_pool_full_of_approvals_grows_and_a_rolling_update_fails_none(namespace):
    oah = namespace("approvals")
    oah.kubelet.mounts["/var/lib/oah/agents.d"] = TESTING_AGENTS
    scaling = {"by": "controller", "minimum": 1, "maximum": 2}
    oah.deploy(
        {
            "config": {"OAH_WORKER__WAITING": "1"},
            "worker": {"kind": "Deployment", "slots": 1, "scaling": scaling},
        }
    )
    oah.await_rollout("deploy")
    client = oah.client
    runs = [client.submit(client.create_session("inky")["id"], "[[permission]]\nhello")["id"] for _ in range(3)]

    def asking_workers():
        found = [client.run(run) for run in runs]
        return all(run["status"] == "waiting_tool" for run in found) and {run["worker_id"] for run in found}

    before = until(asking_workers, "the third run asks on a new worker")
    assert len(before) == 2

    oah.kubectl("rollout restart deploy/oah-worker-default")
    oah.await_rollout("deploy/oah-worker-default")
    until(lambda: (now := asking_workers()) and now.isdisjoint(before), "all runs ask again on updated workers")
    for run in runs:
        client.send_input(run, "1")
    for run in runs:
        assert client.wait(run, timeout=120)["status"] == "completed"
        assert {each["outcome"] for each in client.attempts(run)} == {"released", "completed"}
