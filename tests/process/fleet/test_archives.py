"""Download and upload archives with curl, GNU tar and `tarfile`."""

import io
import json
import os
import resource
import subprocess
import tarfile
from pathlib import Path

import pytest

from oah.errors import NotFound, OahError
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support.plugins.warm import warm
from tests.support.samples.hostile_archives import HOSTILE_ARCHIVES
from tests.support.waiting import eventually, until_exists

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

SETTINGS = {"OAH_WORKER__PROFILES": "shell", "OAH_LIMITS__DOWNLOAD_BYTES": "10000000"}
MODIFIED_AT = 1_600_000_000
PARTIAL_TRANSFER = 18
"""An exit status of curl."""


@pytest.fixture(scope="module")
def fleet():
    with short_directory() as root, Fleet(root, workers=1, lease_seconds=30, env=SETTINGS, starter=warm()) as started:
        yield started


def start_session(fleet, script):
    session = fleet.client.create_session("shell")["id"]
    ended = fleet.client.wait(fleet.client.submit(session, script), timeout=120)
    assert ended["status"] == "completed", ended
    return session


def curl(fleet, session, *options):
    url = f"{fleet.url}/v1/sessions/{session}/archive?path=out"
    return ["curl", "--silent", "--header", f"Authorization: Bearer {fleet.key}", *options, url]


def unpack_with_tar(archive, into):
    subprocess.run(["tar", "-x", "-C", into], input=archive, check=True, capture_output=True)


def unpack_with_tarfile(archive, into):
    with tarfile.open(fileobj=io.BytesIO(archive), mode="r|") as tar:
        tar.extractall(into)


def assert_tools_refuse(archive, into):
    with pytest.raises(subprocess.CalledProcessError):
        unpack_with_tar(archive, into)
    with pytest.raises(tarfile.ReadError):
        unpack_with_tarfile(archive, into)


def read_files(root):
    found = (each for each in root.rglob("*") if not each.is_dir())
    return {str(each.relative_to(root)): each.is_file() and (each.read_bytes(), each.stat().st_mtime) for each in found}


@pytest.mark.parametrize(("small", "large"), [(20, 20), pytest.param(4800, 200, marks=pytest.mark.release)])
def test_one_request_gets_exactly_the_files(fleet, tmp_path, small, large):
    for number in range(small + large):
        (file := tmp_path / f"in/out/{number % 7}/{'long' * 30}{number}").parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(os.urandom(number if number < small else 1_000_000))
        os.utime(file, (MODIFIED_AT + number, MODIFIED_AT + number))
    session = start_session(fleet, f"cp -a {tmp_path}/in/out .; ln -s /etc out/0/link; mkfifo out/pipe")
    fork = fleet.client.fork_session(session)["id"]
    for source in (session, fork):
        archive = subprocess.check_output(curl(fleet, source, "--fail"))
        for unpack in (unpack_with_tar, unpack_with_tarfile):
            (into := tmp_path / f"{source}-{unpack.__name__}").mkdir()
            unpack(archive, into)
            assert read_files(into) == read_files(tmp_path / "in")
            assert (into / "out/0").stat().st_mtime > MODIFIED_AT
        (into := tmp_path / f"{source}-sdk").mkdir()
        unpack_with_tar(fleet.client.download_archive(source, "out"), into)
        assert read_files(into) == read_files(tmp_path / "in")


def test_pending_uploads_replace_and_join_the_saved_files(fleet, tmp_path):
    script = "mkdir -p out/hidden; touch out/hidden/a out/same out/was-file; truncate -s 9000000 out/large{1,2,3}"
    fork = fleet.client.fork_session(start_session(fleet, script))["id"]
    pending = ("out/a/b", "out/hidden", "out/large2.txt", "out/same", "out/was-file/a", "out/z")
    for path in (*pending, "outside"):
        assert fleet.client.upload_file(fork, path, "new")["pending"]
    for archive in (subprocess.check_output(curl(fleet, fork, "--fail")), fleet.client.download_archive(fork, "out")):
        members = tarfile.TarFile(fileobj=io.BytesIO(archive)).getmembers()
        sizes = dict.fromkeys(pending, 3) | {f"out/large{number}": 9_000_000 for number in (1, 2, 3)}
        assert [(each.name, each.size) for each in members if each.isreg()] == sorted(sizes.items())
        assert [each.name for each in members if not each.isreg()] == ["out", "out/a", "out/was-file"]
        assert min(each.mtime for each in members) > MODIFIED_AT


@pytest.mark.parametrize(
    ("script", "reason"), [("truncate -s 10000001 out/z", "DOWNLOAD_BYTES"), (r"touch out/$'z\377'", "not UTF-8")]
)
def test_file_that_cannot_be_sent_fails_the_transfer(fleet, tmp_path, script, reason):
    refused = subprocess.check_output(curl(fleet, start_session(fleet, f"mkdir out; touch out/a; {script}")))
    assert reason in json.loads(refused)["detail"]

    session = start_session(fleet, f"mkdir out; truncate -s 1000000 out/a; {script}")
    cut = subprocess.run(curl(fleet, session, "--fail"), capture_output=True)
    assert (cut.returncode, reason.encode() in cut.stdout[-512:]) == (PARTIAL_TRANSFER, True)
    assert_tools_refuse(cut.stdout, tmp_path)
    assert list(read_files(tmp_path)) == ["out/a"]
    with pytest.raises(OahError, match=reason):
        fleet.client.download_archive(session, "out")


def test_death_of_the_worker_fails_the_transfer_although_a_snapshot_exists(start_fleet, tmp_path):
    fleet = start_fleet(workers=1, lease_seconds=120, env=SETTINGS)
    idle = start_session(fleet, "mkdir out; truncate -s 9000000 out/{0..9}")
    busy = start_session(fleet, "mkdir out")
    fleet.client.submit(busy, f"touch out/a out/b {tmp_path}/started; {until_exists(tmp_path / 'gate')}")
    eventually((tmp_path / "started").exists)
    with subprocess.Popen(curl(fleet, idle, "--fail"), stdout=subprocess.PIPE) as download:
        start = download.stdout.read(1)  # The full pipe now holds the transfer.
        fleet.kill(0)
        archive = start + download.stdout.read()
    assert download.returncode == PARTIAL_TRANSFER
    assert_tools_refuse(archive, tmp_path)

    assert len(subprocess.check_output(curl(fleet, idle, "--fail"))) > 90_000_000
    later_page = subprocess.check_output(curl(fleet, busy, "--get", "--data", "after=out/a"))
    assert json.loads(later_page)["code"] in ("worker_unreachable", "files_unavailable")


@pytest.mark.parametrize(("name", "status"), [("out/a", None), ("a", 400), ("outside/a", 400)])
def test_upload_stays_within_its_path(fleet, tmp_path, name, status):
    session = fleet.client.create_session("shell")["id"]
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text("new")
    archive = subprocess.check_output(["tar", "-C", tmp_path, "-cf", "-", "."])
    response = json.loads(subprocess.check_output(curl(fleet, session, "--upload-file", "-"), input=archive))
    stored = [each["name"] for each in response.get("items", ())]
    assert (response.get("status"), stored) == (status, [] if status else [name])


def read_memory(pid, name):
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return 1024 * next(int(line.split()[1]) for line in lines if line.startswith(name))


def test_hostile_archive_stores_nothing_and_needs_little_memory(fleet, tmp_path):
    session = fleet.client.create_session("shell")["id"]
    api = fleet.pids["api"]
    limits = resource.prlimit(api, resource.RLIMIT_DATA)
    resource.prlimit(api, resource.RLIMIT_DATA, (read_memory(api, "VmData") + 500_000_000, limits[1]))
    try:
        for name, (build, reason) in HOSTILE_ARCHIVES.items():
            (tmp_path / "archive").write_bytes(build())
            Path(f"/proc/{api}/clear_refs").write_text("5")  # This resets the peak.
            before = read_memory(api, "VmHWM")
            problem = json.loads(subprocess.check_output(curl(fleet, session, "--upload-file", tmp_path / "archive")))
            assert (problem.get("status"), reason in problem.get("detail", "")) == (400, True), name
            assert read_memory(api, "VmHWM") - before < 50_000_000, name
    finally:
        resource.prlimit(api, resource.RLIMIT_DATA, limits)
    with pytest.raises(NotFound):
        fleet.client.download_archive(session)
