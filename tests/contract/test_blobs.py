"""Every blob store behaves alike: a directory, both databases and a real S3 server."""

import contextlib
import os
import secrets

import pytest
from click.testing import CliRunner
from pydantic import ValidationError

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.sql.store import open_store
from oah.cli.main import oah
from oah.errors import PayloadTooLarge, RequestError, Unavailable
from oah.ports.blobs import MAX_BYTES
from oah.resources.blobs import open_blobs
from oah.settings import Settings
from tests.support.servers.servers_s3 import BUCKET, CREDENTIALS, object_names, rclone, s3_client, seaweedfs


@pytest.fixture(scope="module")
def endpoint():
    with pytest.MonkeyPatch.context() as patch:
        for name, value in CREDENTIALS.items():
            patch.setenv(name, value)
        with seaweedfs() as address:
            yield address


def s3_blobs(endpoint, location):
    return open_blobs(Settings(blobs_url=f"s3://{location}?endpoint={endpoint}"), None)


@pytest.fixture(params=["directory", "sqlite", "postgres", pytest.param("s3", marks=pytest.mark.system)])
def connect(request, tmp_path):
    """Return a function that opens the same empty store, as another process would."""
    if request.param == "directory":
        yield lambda: open_blobs(Settings(data_dir=tmp_path), None)
    elif request.param == "s3":
        endpoint, prefix = request.getfixturevalue("endpoint"), secrets.token_hex(4)
        yield lambda: s3_blobs(endpoint, f"{BUCKET}/{prefix}/")
    else:
        with contextlib.closing(open_store(request.getfixturevalue(f"{request.param}_url"))) as store:
            yield lambda: open_blobs(Settings(blobs_url="database://"), store)


def test_missing_and_empty_blobs_differ(connect):
    blobs = connect()
    assert (blobs.get("a"), blobs.size("a"), list(blobs.chunks("a")), blobs.delete("a")) == (None, None, [], False)
    blobs.put("a", b"")
    assert (blobs.get("a"), blobs.size("a")) == (b"", 0)
    assert [blobs.append("a", data) for data in (b"", b"xy", b"")] == [0, 2, 2]


def test_appends_are_readable_at_once_from_any_offset(connect):
    writer, reader, expected = connect(), connect(), b""
    for size in (10, 300_000, 300_000, 7, 4_500_000, 3):
        data = os.urandom(size)
        expected += data
        assert writer.append("r/1/a", data) == reader.size("r/1/a") == len(expected)
    connect().append("r/1/a", b"end")
    expected += b"end"
    for offset in (0, 600_010, 2_000_000, len(expected) - 1, len(expected), len(expected) + 1):
        assert b"".join(reader.chunks("r/1/a", offset=offset)) == expected[offset:]
    assert reader.get("r/1/a", limit=12) == expected[:12]
    assert list(reader.keys()) == ["r/1/a"]


def test_put_discards_earlier_appends(connect):
    blobs = connect()
    blobs.put("a", bytes(600_000))
    blobs.append("a", b"old")
    blobs.put("a", bytes(600_000))
    assert connect().size("a") == 600_000


def test_keys_match_a_literal_prefix(connect):
    blobs = connect()
    for key in ("r/run_1/a", "r/run_1/Z", "r/run_10/a", "r/runx1/a", "r/RUN_1/a"):
        blobs.put(key, b"x")
    assert sorted(blobs.keys("r/run_1/")) == ["r/run_1/Z", "r/run_1/a"]
    assert blobs.delete("r/run_1/a")
    assert sorted(blobs.keys("r/run_1")) == ["r/run_1/Z", "r/run_10/a"]


def test_sizes_are_listed_by_prefix(connect):
    blobs = connect()
    sizes = {"r/1/empty": 0, "r/1/large": 1_100_000}
    for key, size in {**sizes, "r/10/other": 1}.items():
        blobs.put(key, bytes(size))
    assert dict(blobs.sizes("r/1/")) == sizes


def test_refused_writes_change_nothing(connect):
    blobs = connect()
    blobs.put("a", b"x")
    for write in (blobs.put, blobs.append):
        with pytest.raises(RequestError, match="invalid blob key"):
            write("../a", b"y")
        with pytest.raises(PayloadTooLarge):
            write("a", bytes(MAX_BYTES + 1))
    assert blobs.get("a") == b"x"


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("/mnt/blobs", "OAH_BLOBS_DIR"),
        ("s3://", "bucket name"),
        ("s3://localhost:9000/bucket", "endpoint="),
        ("s3://key:secret@bucket", "AWS_ACCESS_KEY_ID"),
        ("s3://bucket?endpont=x", "unknown option"),
        ("s3://bucket?endpoint=localhost:9000", "http://"),
    ],
)
def test_invalid_url_names_the_fix(url, message):
    with pytest.raises(ValidationError, match=message):
        Settings(blobs_url=url)


@pytest.mark.system
def test_s3_reads_a_copied_file_and_deletes_every_segment(endpoint):
    s3_client(endpoint).put_object(Bucket=BUCKET, Key="copied/a", Body=bytes(600_000))
    blobs = s3_blobs(endpoint, f"{BUCKET}/copied")
    blobs.append("a", b"x")
    assert blobs.get("a") == bytes(600_000) + b"x"
    assert object_names(endpoint, "copied/") == ["copied/.a.last", "copied/.segments/a/0/000000600000", "copied/a"]
    blobs.delete("a")
    assert object_names(endpoint, "copied/") == []


@pytest.mark.system
@pytest.mark.parametrize(("bucket", "secret"), [("misspelled", "testsecret"), (BUCKET, "wrong")])
def test_s3_misconfiguration_is_not_mistaken_for_a_missing_blob(endpoint, monkeypatch, bucket, secret):
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", secret)
    blobs = s3_blobs(endpoint, bucket)
    for operation in (blobs.get, blobs.delete):
        with pytest.raises(Unavailable, match=f"s3://{bucket}/a"):
            operation("a")


@pytest.mark.system
@pytest.mark.parametrize(("owner", "mode"), [((10001, 0), 0o700), ((0, 10001), 0o770)])
def test_directory_passes_its_owner_and_group_on(tmp_path, owner, mode):
    os.chown(tmp_path, *owner)
    tmp_path.chmod(mode)
    DirectoryBlobs(tmp_path).put("a/b/c", b"x")
    DirectoryBlobs(tmp_path).append("d/e/f", b"x")
    access = {(each.st_uid, each.st_gid, each.st_mode & 0o777) for each in map(os.stat, tmp_path.rglob("*"))}
    assert access == {(*owner, mode), (*owner, mode & 0o666)}


def test_copy_command_is_repeatable(sqlite_url, tmp_path):
    DirectoryBlobs(tmp_path / "blobs").put("recordings/a/1.cast", b"cast")
    runner = CliRunner(env={"OAH_DATA_DIR": str(tmp_path), "OAH_DATABASE_URL": sqlite_url})
    outputs = [runner.invoke(oah, ["blobs", "copy", "database://"]).stdout for _ in range(2)]
    assert outputs == ["copied 1 blob(s)\n", "copied 0 blob(s)\n"]
    runner.invoke(oah, ["blobs", "copy", str(tmp_path / "back")], env={"OAH_BLOBS_URL": "database://"})
    assert (tmp_path / "back/recordings/a/1.cast").read_bytes() == b"cast"
    assert runner.invoke(oah, ["blobs", "copy", "s3:/typo"]).exit_code == 2


@pytest.mark.system
@pytest.mark.parametrize(
    ("omitted", "complete"),
    [("nothing", True), ("*.last", True), ("*0600000", False), ("*1200000", False), (".segments/**", False)],
)
def test_copy_without_metadata_is_complete_or_an_error(endpoint, tmp_path, omitted, complete):
    source, copy = (f"{BUCKET}/{secrets.token_hex(4)}" for _ in range(2))
    parts, writer = [os.urandom(size) for size in (600_000, 600_000, 10)], s3_blobs(endpoint, source)
    for key in ("r/output", "r/replaced"):
        for part in parts:
            writer.append(key, part)
    writer.put("r/replaced", parts[1])
    rclone(endpoint, "sync", f"s3:{source}", tmp_path, "--exclude", omitted)
    rclone(endpoint, "sync", tmp_path, f"s3:{copy}")
    reader = s3_blobs(endpoint, copy)
    assert reader.get("r/replaced") == parts[1]
    if complete:
        assert reader.get("r/output") == b"".join(parts)
    else:
        with pytest.raises(Unavailable, match="segment is missing"):
            reader.size("r/output")


@pytest.mark.system
def test_credentials_may_appear_after_the_start(endpoint, tmp_path, monkeypatch):
    path = tmp_path / "credentials"
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(path))
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.delenv(name)
    blobs = s3_blobs(endpoint, f"{BUCKET}/late")
    with pytest.raises(Unavailable, match="credentials"):
        blobs.put("a", b"x")
    path.write_text("[default]\naws_access_key_id = test\naws_secret_access_key = testsecret\n")
    blobs.put("a", b"x")
    assert blobs.get("a") == b"x"


def test_addressing_and_aws_variables_configure_the_client(monkeypatch):
    variables = {"AWS_REGION": "eu-west-3", "AWS_REQUEST_CHECKSUM_CALCULATION": "when_supported"}
    for name, value in (CREDENTIALS | variables).items():
        monkeypatch.setenv(name, value)
    client = s3_blobs("http://localhost:9&addressing=virtual", "bucket")._client
    assert client.generate_presigned_url("get_object", {"Bucket": "bucket", "Key": "k"}).startswith(
        "http://bucket.localhost:9/k"
    )
    assert [client.meta.region_name, client.meta.config.request_checksum_calculation] == list(variables.values())
