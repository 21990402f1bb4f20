"""Move whole directories through real processes, and refuse input that is too large."""

import gc
import os
import resource
import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.core.model.storage.session_file import MAX_PENDING_FILES
from oah.errors import InvalidRequest
from oah.ports.file_archive import MAX_UPLOADS, PAGE_BYTES
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support.plugins.warm import warm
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
        fork = fleet.client.fork_session(session)["id"]
        for each in (session, fork):
            assert run(fleet, each, "find in -type f -perm -100") == ["in/d0/f0"]
            cli(fleet, "session", "download", each, "in", tmp_path / each)
            assert read_tree(tmp_path / each) == files
        fleet.close()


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
