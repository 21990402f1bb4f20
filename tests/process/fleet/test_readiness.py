"""A worker that cannot complete runs says so, takes none, and recovers by itself."""

import os
import resource
import shutil
from contextlib import contextmanager

import httpx
import pytest

from oah.cli.doctor.command import check_workers
from oah.cli.supervisor.stack import free_port
from tests.support import eventually
from tests.support.harnesses.traffic import run_doctor

pytestmark = pytest.mark.timeout(300)


def wait_for_probe(url, status, text=""):
    def matches():
        response = httpx.get(f"{url}/readyz", timeout=30, trust_env=False)
        assert response.status_code == status and text in response.text, response.text
        return True

    eventually(matches, within=30, every=0.2)


def wait_until_blocked(client, run, check):
    def reason():
        return client.run(run).get("wait_reason") or {}

    eventually(lambda: reason().get("code") == "pressure" and check in reason()["message"], within=30, every=0.2)
    [finding] = check_workers(client.workers())
    assert finding.level == "error" and check in finding.message


def output(client, run):
    finished = client.wait(run, timeout=120)
    assert finished["status"] == "completed", finished
    return client.output(run).split()


@contextmanager
def unusable(link):
    """Point a symbolic link to a device, which even root cannot use as a directory."""

    def point_to(target):
        link.with_suffix(".new").symlink_to(target)
        link.with_suffix(".new").replace(link)

    original = link.readlink()
    point_to(os.devnull)
    yield
    point_to(original)


@pytest.fixture
def blobs(short_tmp):
    (short_tmp / "volume").mkdir()
    (short_tmp / "blobs").symlink_to(short_tmp / "volume")
    return short_tmp / "blobs"


def test_blob_outage_during_a_run_is_reported_and_loses_nothing(start_fleet, short_tmp, blobs):
    port = free_port()
    env = {"OAH_BLOBS_DIR": str(blobs), "OAH_HOMES_MODE": "archived", "OAH_WORKER__CHECK_SECONDS": "0.5"}
    fleet = start_fleet(workers=1, lease_seconds=30, env=env | {"OAH_WORKER__PORT": str(port)})
    client, worker = fleet.client, f"http://127.0.0.1:{port}"
    session = client.create_session("exec")["id"]
    script = f"touch {short_tmp}/began; until [ -e {short_tmp}/go ]; do sleep 0.1; done; expr 9000 + 9999 | tee f > ~/h"
    first = client.submit(session, f"sh -c '{script}; cat f'")["id"]
    eventually((short_tmp / "began").exists, within=30)

    with unusable(blobs):
        (short_tmp / "go").touch()
        wait_for_probe(worker, 503, "Not a directory")
        waiting = client.submit(client.create_session("exec")["id"], "echo later")["id"]
        wait_until_blocked(client, waiting, "blobs")
        assert run_doctor(fleet)["pressure"]["level"] == "error"
        assert client.run(first)["status"] == "running"

    wait_for_probe(worker, 200)
    assert output(client, first) == ["18999"] and output(client, waiting) == ["later"]
    assert b"18999\\r\\n" in client.recording(first)
    remove_local_files(fleet, session)
    assert output(client, client.submit(session, "sh -c 'cat f ~/h'")["id"]) == ["18999"] * 2


def test_warm_shell_with_a_queued_run_survives_a_blob_outage(start_fleet, blobs):
    port = free_port()
    env = {"OAH_BLOBS_DIR": str(blobs), "OAH_WORKER__CHECK_SECONDS": "0.5", "OAH_WORKER__PORT": str(port)}
    client, worker = start_fleet(workers=1, lease_seconds=30, env=env).client, f"http://127.0.0.1:{port}"
    session = client.create_session("shell")
    output(client, client.submit(session, "state=kept"))

    def eviction_passes():
        metrics = httpx.get(f"{worker}/metrics", timeout=30, trust_env=False).text
        return float(metrics.partition('oah_loop_passes_total{loop="keeper"}')[2].split()[0])

    with unusable(blobs):
        wait_for_probe(worker, 503)
        run, before = client.submit(session, "echo $state"), eviction_passes()
        eventually(lambda: eviction_passes() >= before + 4, within=60, every=0.2)
    assert output(client, run) == ["kept"]


def remove_local_files(fleet, session):
    for directory in (fleet.data_dir / "work" / session, *fleet.data_dir.glob(f"homes/*/{session}")):
        shutil.rmtree(directory)


def test_run_that_meets_a_fault_before_the_periodic_check_waits_instead_of_failing(start_fleet, blobs):
    env = {"OAH_BLOBS_DIR": str(blobs), "OAH_HOMES_MODE": "archived", "OAH_WORKER__CHECK_SECONDS": "3600"}
    fleet = start_fleet(workers=0, controller=False, api_with_workers=True, lease_seconds=30, env=env)
    client = fleet.client
    session = client.create_session("exec")["id"]
    output(client, client.submit(session, "touch kept")["id"])
    remove_local_files(fleet, session)

    for check, fault, text in (
        ("blobs", unusable(blobs), "Not a directory"),
        ("spawn", without_descriptors(fleet.host_pid("api")), "cannot start agents"),
    ):
        with fault:
            run = client.submit(session, "ls")["id"]
            wait_for_probe(fleet.url, 503, text)
            wait_until_blocked(client, run, check)
        assert output(client, run) == ["kept"]
        wait_for_probe(fleet.url, 200)

    misconfigured = client.create_session("exec", cwd="/no/such/directory")["id"]
    assert client.wait(client.submit(misconfigured, "ls"), timeout=120)["status"] == "failed"


@contextmanager
def without_descriptors(pid):
    """Leave the PTY host enough descriptors to keep running, but too few for a terminal and a pipe."""
    unused = sorted(set(range(1024)) - set(map(int, os.listdir(f"/proc/{pid}/fd"))))
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (unused[2], limits[1]))
    yield
    resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
