"""Move whole directories through real processes, and refuse input that is too large."""

import gc
import json
import os
import resource
import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.archives.pages import PAGE_BYTES
from oah.archives.uploads import BATCH_BYTES, MAX_UPLOADS, pack_uploads
from oah.cli.main import oah
from oah.core.model.storage.session_file import MAX_PENDING_FILES, Upload
from oah.errors import Conflict, InvalidRequest
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support.plugins.warm import warm
from tests.support.samples.file_trees import create_project, describe
from tests.support.servers.servers_s3 import BUCKET, rclone_environment, seaweedfs

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

SHELL = {"OAH_WORKER__PROFILES": "shell"}
MEMORY_BYTES = 300_000_000


@pytest.fixture(scope="module")
def fleet():
    with short_directory() as root, Fleet(root, workers=1, lease_seconds=30, env=SHELL, starter=warm()) as started:
        yield started


def cli(fleet, *words, code=0):
    result = CliRunner().invoke(oah, list(map(str, words)), env={"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key})
    assert result.exit_code == code, result.output
    return result


def run(fleet, session, script):
    ended = fleet.client.wait(fleet.client.submit(session, script), timeout=90)
    assert ended["status"] == "completed", ended
    return fleet.client.output(ended["id"]).split()


def start_session(fleet, script="true"):
    session = fleet.client.create_session("shell")["id"]
    run(fleet, session, script)
    return session


def create_tree(root, count):
    """Write small files, odd names, and enough large files for several pages."""
    files = {f"d{number % 7}/f{number}": str(number).encode() for number in range(count)}
    files |= {"d1.txt": b"", "d1/ü #1?\n.bin": b"odd", f"{'long' * 50}/name": b"long"}
    files |= {f"d1/large{number}": bytes([number]) * (PAGE_BYTES // 4) for number in range(5)}
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
    (root / "d0/f0").chmod(0o755)
    return files


def read_tree(root):
    return {str(each.relative_to(root)): each.read_bytes() for each in root.rglob("*") if each.is_file()}


def test_directory_moves_to_a_worker_and_back(fleet, tmp_path):
    files, session = create_tree(tmp_path / "in", 2 * MAX_UPLOADS), start_session(fleet)
    cli(fleet, "session", "upload", session, tmp_path / "in")
    assert run(fleet, session, "find in -type f -perm -100") == ["in/d0/f0"]
    cli(fleet, "session", "download", session, "in", tmp_path / "out")
    assert read_tree(tmp_path / "out") == files


def test_directory_moves_through_snapshots_on_postgresql_and_s3(postgres_server, start_fleet, tmp_path):
    files = create_tree(tmp_path / "in", 3 * MAX_UPLOADS)
    with seaweedfs() as endpoint:
        stores = {
            "OAH_DATABASE_URL": postgres_server.url(postgres_server.create(template="template0")),
            "OAH_BLOBS_URL": f"s3://{BUCKET}?endpoint={endpoint}",
            "OAH_HOMES_MODE": "archived",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        fleet = start_fleet(workers=1, lease_seconds=30, env=rclone_environment(endpoint) | SHELL | stores)
        session = start_session(fleet)
        cli(fleet, "session", "upload", session, tmp_path / "in")
        for each in (session, fork(fleet, session)):
            assert run(fleet, each, "find in -type f -perm -100") == ["in/d0/f0"]
            cli(fleet, "session", "download", each, "in", tmp_path / each)
            assert read_tree(tmp_path / each) == files
        fleet.close()


def upload_by_cli(fleet, session, tree):
    cli(fleet, "session", "upload", session, tree)


def upload_by_sdk(fleet, session, tree):
    fleet.client.upload_archive(session, subprocess.check_output(["tar", "-c", "-C", tree.parent, tree.name]))


def download_by_cli(fleet, session, path, into):
    cli(fleet, "session", "download", session, path, into)


def download_by_sdk(fleet, session, path, into):
    subprocess.run(["tar", "-x", "-C", into], input=fleet.client.download_archive(session, path), check=True)


def keep(fleet, session):
    return session


def write(fleet, session):
    run(fleet, session, "true")
    return session


def fork(fleet, session):
    return fleet.client.fork_session(session)["id"]


def add_pending(fleet, session):
    assert fleet.client.upload_file(session, "in/plain", "plain")["pending"]
    return session


@pytest.mark.parametrize(("upload", "download"), [(upload_by_cli, download_by_sdk), (upload_by_sdk, download_by_cli)])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(write, [], id="worker"),
        pytest.param(keep, [], id="pending"),
        pytest.param(keep, [write], id="written-by-a-run"),
        pytest.param(write, [write, fork], id="snapshot"),
        pytest.param(write, [write, fork, add_pending], id="pending-over-a-snapshot"),
        pytest.param(write, [fork], id="carried-to-a-fork"),
        pytest.param(write, [fork, write], id="written-in-a-fork"),
    ],
)
def test_transfer_keeps_executable_bits_and_empty_directories(fleet, tmp_path, upload, download, before, after):
    tree = create_project(tmp_path / "in")
    session = before(fleet, fleet.client.create_session("shell")["id"])
    upload(fleet, session, tree)
    for step in after:
        session = step(fleet, session)
    for path in ("in", "in/bin/run", "in/empty"):
        (into := tmp_path / path.replace("/", "-").upper()).mkdir()
        download(fleet, session, path, into)
        assert describe(next(into.rglob(Path(path).name))) == describe(tmp_path / path)
    assert fleet.client.files(session, "in/empty") == []


@pytest.mark.parametrize("obstacle", ["mkdir in/z", "ln -s a in/z"])
@pytest.mark.parametrize("way", ["cli", "sdk", "pending"])
def test_obstacle_stops_an_archive_before_its_first_file(fleet, tmp_path, way, obstacle):
    session = start_session(fleet, f"mkdir in; echo old > in/a; {obstacle}")
    (tree := tmp_path / "in").mkdir()
    for name in "az":
        (tree / name).write_text("new")
    if way == "cli":
        result = cli(fleet, "session", "upload", session, tree, code=4)
        assert (result.stdout, "'in/z'" in result.stderr) == ("", True)
    elif way == "sdk":
        with pytest.raises(Conflict, match="'in/z'"):
            upload_by_sdk(fleet, session, tree)
    else:
        upload_by_cli(fleet, session := fork(fleet, session), tree)
        assert fleet.client.wait(fleet.client.submit(session, "true"), timeout=90)["error"]["code"] == "upload_failed"
        fleet.client.discard_uploads(session)
    assert run(fleet, session, "ls -A in; cat in/a") == ["a", "z", "old"]


def test_upload_that_fails_in_a_later_archive_lists_the_stored_files(fleet, tmp_path):
    session = start_session(fleet, "mkdir -p in/z")
    (tree := tmp_path / "in").mkdir()
    for name in "abcz":
        (tree / name).write_bytes(bytes(BATCH_BYTES // 3))
    result = cli(fleet, "session", "upload", session, tree, "--json", code=4)
    assert [each["name"] for each in json.loads(result.stdout)["items"]] == ["in/a", "in/b"]
    assert "the 2 listed of 4 files were uploaded" in result.stderr
    assert run(fleet, session, "ls -A in") == ["a", "b", "z"]


def test_unforeseen_failure_names_the_files_that_were_written(fleet):
    """A mount point passes the checks as a regular file, but nothing can be renamed over it."""
    session = start_session(fleet, "touch b")
    [obstacle] = run(fleet, session, 'echo "$PWD/b"')
    subprocess.run(["mount", "--bind", obstacle, obstacle], check=True)
    try:
        with pytest.raises(Conflict, match=r"'b'.*written before that: 'a'$"):
            fleet.client.upload_archive(session, pack_uploads(Upload(path, b"") for path in ("a", "b", "c")))
    finally:
        subprocess.run(["umount", "--lazy", obstacle], check=True)
    assert run(fleet, session, "ls -A") == ["a", "b"]


def test_sdk_frees_each_archive_without_a_collection(fleet):
    size = 1_000_000
    session = start_session(fleet, f"head -c {size} /dev/zero > file")
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(10):
            fleet.client.download_archive(session)
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()
    assert held < 3 * size


def test_download_leaves_out_links_and_names_that_are_not_text(fleet, tmp_path):
    script = r"mkdir d; echo 1 > d/a; ln -s /etc d/b; mkfifo d/c; touch d/$(printf 'e\377'); echo 2 > d/z"
    result = cli(fleet, "session", "download", start_session(fleet, script), "d", tmp_path, code=1)
    assert read_tree(tmp_path) == {"d/a": b"1\n", "d/z": b"2\n"}
    assert result.stderr.count("skipped") == 3 and "1 file(s) could not be downloaded" in result.stderr


@pytest.mark.parametrize(
    ("obstacle", "options"), [("d/b/c", []), ("d/b", []), ("d/b", ["--force"]), ("d/b/c/mine", ["--force"])]
)
def test_download_skips_a_local_obstacle_and_can_be_repeated(fleet, tmp_path, obstacle, options):
    session = start_session(fleet, "mkdir -p d/b; echo new | tee d/a d/b/c d/z")
    (tmp_path / obstacle).parent.mkdir(parents=True)
    (tmp_path / obstacle).write_text("mine")
    result = cli(fleet, "session", "download", session, "d", tmp_path, *options, code=4)
    assert read_tree(tmp_path) == {"d/a": b"new\n", obstacle: b"mine", "d/z": b"new\n"}
    assert f"skipped {tmp_path}/d/b/c" in result.stderr

    subprocess.run(["rm", "-r", tmp_path / "d/b"], check=True)
    cli(fleet, "session", "download", session, "d", tmp_path)
    assert read_tree(tmp_path) == dict.fromkeys(("d/a", "d/b/c", "d/z"), b"new\n")


def test_upload_writes_nothing_through_a_link(fleet, tmp_path):
    session = start_session(fleet, "mkdir real; ln -s real in")
    (tmp_path / "in").mkdir()
    for name in "ab":
        (tmp_path / "in" / name).touch()
    cli(fleet, "session", "upload", session, tmp_path / "in", code=4)
    assert fleet.client.files(session, "real") == []


def test_directory_that_cannot_wait_is_refused_before_any_file_is_sent(fleet, tmp_path):
    session = fleet.client.create_session("shell")["id"]
    for number in range(MAX_PENDING_FILES + 1):
        (tmp_path / str(number)).touch()
    assert "can wait for" in cli(fleet, "session", "upload", session, tmp_path, "in", code=2).stderr
    assert fleet.client.files(session) == []


def test_label_that_no_filter_could_find_is_refused(fleet):
    with pytest.raises(InvalidRequest, match="label's name"):
        fleet.client.create_session("shell", labels={"a=b": "c"})


@pytest.mark.parametrize(
    "command",
    [
        "run submit SESSION -",
        "run steer SESSION -",
        "run batch LOG",
        "session send SESSION -",
        "session upload SESSION LOG",
        "session upload SESSION - log",
        "schedule create nightly @daily - --session SESSION",
        "secret set NAME",
        "mailbox send box -",
        "mailbox send box --file LOG",
        "requeue -",
        "agent check LOG",
        "apply LOG",
    ],
)
def test_large_log_is_refused_within_a_memory_limit(fleet, tmp_path, command):
    with (tmp_path / "log").open("w+b") as log:
        log.truncate(200_000_000)
        values = {"SESSION": fleet.client.create_session("shell")["id"], "LOG": log.name}
        done = subprocess.run(
            [Path(sys.executable).with_name("oah"), *(values.get(each, each) for each in command.split())],
            stdin=log,
            capture_output=True,
            text=True,
            env={**os.environ, "OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key},
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES)),
        )
    assert done.returncode == 2 and "exceeds the limit" in done.stderr, done.stderr
