"""A scaled pool keeps its capacity when it loses one of three nodes. OAH and Kubernetes have their default timings."""

import compileall
import contextlib
import json
import os
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.support import eventually
from tests.support.cluster.control_plane import start_control_plane
from tests.support.cluster.installation import Installation
from tests.support.cluster.nodes import ZONE, Cluster
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(1200)

FIRST = "oah-worker-default-0"
PROMISED_SECONDS = 180
PATIENT_SECONDS = 600
"""The limit in the default CI, whose machine may be overloaded. The release group checks the promise."""
DRAIN = "drain a --ignore-daemonsets --delete-emptydir-data"


@pytest.fixture
def install(postgres_server, valkey_server, tmp_path_factory):
    """Return a function that installs OAH. Its first workers are on the node `a`, and `b` has room for more."""
    umask = os.umask(0o022)  # pods of other users read these files
    compileall.compile_dir(ROOT / "oah", quiet=1)  # pods cannot write bytecode
    database = postgres_server.create(template="template0")
    postgres = Path(conninfo_to_dict(postgres_server.url(database))["host"], ".s.PGSQL.5432")
    valkey_server.reset()
    sockets = {"/run/.s.PGSQL.5432": postgres, "/run/redis.sock": valkey_server.socket}
    urls = {
        "OAH_DATABASE_URL": f"postgresql://postgres@/{database}?host=/run",
        "OAH_REDIS_URL": "unix:///run/redis.sock",
    }

    def install(*, zone_of_b="west", minimum=1, **worker):
        places = {"a": ("worker", "east"), "b": ("worker", zone_of_b), "c": ("server", "west")}
        labels = {name: {"role": role, ZONE: zone} for name, (role, zone) in places.items()}
        plane = stack.enter_context(start_control_plane(tmp_path_factory.mktemp("plane"), nodes=True))
        cluster = stack.enter_context(Cluster(plane, "oah", tmp_path_factory.mktemp("disks"), sockets, labels))
        oah = Installation(plane, "oah", cluster, stack, urls)
        oah.kubectl("create namespace oah")
        oah.secret("oah", urls)
        oah.kubectl("cordon b")
        servers = {"nodeSelector": {"role": "server"}}
        scaling = {"by": "controller", "minimum": minimum, "maximum": 4}
        worker |= {"nodeSelector": {"role": "worker"}, "scaling": scaling}
        oah.values = {"api": servers, "controller": servers, "worker": worker}
        oah.deploy(oah.values)
        oah.await_rollout()
        eventually(lambda: len(oah.client.workers()) == minimum, within=120, every=1)
        oah.kubectl("uncordon b")
        return oah

    with contextlib.ExitStack() as stack:
        yield install
    postgres_server.drop(database)
    os.umask(umask)


def submit(oah, command="sleep 1000"):
    return oah.client.submit(oah.client.create_session("shell")["id"], command)["id"]


def await_start(oah, run, *, node, within=PROMISED_SECONDS):
    """Wait until a run has an attempt on a node."""

    def has_started():
        pods = {pod.sandbox.name for pod in oah.kubelet.nodes[node].running("oah-worker")}
        return any(each["worker_id"].rpartition(".")[0] in pods for each in oah.client.attempts(run))

    eventually(has_started, within=within, every=1, description=f"the run starts on {node}")


def await_problem(oah, *causes):
    def find():
        return next((each for each in oah.client.problems() if each["cause"] in causes), None)

    return eventually(find, within=PATIENT_SECONDS, every=2, description=f"a problem with the causes {causes}")


def test_dead_node_gets_a_substitute_and_the_doctor_names_it(install):
    oah = install()
    oah.kubelet.nodes["a"].die()
    await_start(oah, submit(oah), node="b", within=PATIENT_SECONDS)
    problem = await_problem(oah, "node_silent", "worker_silent", "terminating")
    assert (problem["kind"], problem["culprit"]) == ("lost_pod", f"{FIRST} on a")


def test_upgrade_beside_a_dead_pod_finishes_after_the_doctors_command(install):
    oah = install(zone_of_b="east")
    oah.kubelet.nodes["a"].die()
    await_start(oah, submit(oah, "true"), node="b")
    oah.deploy(oah.values, "--set image.tag=next")
    oah.await_rollout("deploy")
    summary = await_problem(oah, "terminating")["summary"]
    key = oah.pod("oah-api").exec("oah key create --name doctor --scope admin --direct").stdout.strip()
    doctor = oah.pod("oah-api").exec(f"env OAH_API_KEY={key} OAH_API_URL={oah.pod('oah-api').url} oah doctor --json")
    findings = json.loads(doctor.stdout)["findings"]
    assert summary in [each["message"] for each in findings]
    assert [each["level"] for each in findings if each["check"] == "scaling"].count("warning") >= 1

    # The replacement waits for its volume, and its substitute stays.
    oah.plane.run(summary.split("`")[1])
    await_problem(oah, "not_started")
    await_start(oah, submit(oah), node="b")
    oah.kubelet.nodes["a"].detach()
    oah.await_rollout("sts")
    eventually(lambda: not [each for each in oah.client.problems() if each["kind"] == "lost_pod"], within=60, every=1)


def test_node_that_drains_for_long_gets_a_substitute(install):
    oah = install(drainGraceSeconds=1800)
    long = submit(oah)
    await_start(oah, long, node="a")
    with pytest.raises(AssertionError, match="timeout"):
        oah.kubectl(f"{DRAIN} --timeout=10s")
    await_start(oah, submit(oah), node="b")
    assert [each["outcome"] for each in oah.client.attempts(long)] == [None]


def test_lost_zone_gets_a_substitute_and_the_doctors_command_frees_the_pod(install):
    oah = install()
    oah.kubelet.nodes["a"].die()
    oah.kubectl("delete node a")
    await_start(oah, submit(oah), node="b")
    summary = await_problem(oah, "volume_elsewhere")["summary"]
    oah.kubelet.nodes["a"].detach()
    oah.plane.run(summary.split("`")[1])
    eventually(lambda: oah.kubelet.nodes["b"].running(FIRST), within=120, every=1)


@pytest.mark.parametrize("kind", ["StatefulSet", "Deployment"])
def test_node_without_the_stores_gets_a_substitute(install, kind):
    oah = install(kind=kind)
    oah.kubelet.nodes["a"].cut_from_stores()
    await_start(oah, submit(oah), node="b")
    assert await_problem(oah, "worker_silent")["culprit"].endswith(" on a")


def test_spot_notice_reaches_every_worker_of_its_node(install):
    oah = install(minimum=2, slots=1, drainGraceSeconds=20)
    runs = [submit(oah), submit(oah)]
    for run in runs:
        await_start(oah, run, node="a")
    oah.kubectl(f"{DRAIN} --timeout=60s")
    oah.kubelet.nodes["a"].die()
    for run in runs:
        await_start(oah, run, node="b")
    assert [oah.client.attempts(run)[0]["outcome"] for run in runs] == ["released"] * 2
