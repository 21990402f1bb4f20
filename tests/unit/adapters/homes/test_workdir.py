"""Test that live and archived directories behave alike and confine access."""

import os
import subprocess
import tempfile
from pathlib import Path

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.adapters.homes.workdir.archived import ArchivedDirectory
from oah.adapters.homes.workdir.local import LocalDirectory
from oah.core.model.storage.session_file import FileEntry, Upload, normalize_path
from oah.errors import Forbidden, InvalidRequest, RequestError


@pytest.fixture
def root(tmp_path) -> Path:
    root = tmp_path / "root"
    (root / "sub").mkdir(parents=True)
    (root / "sub/ü.bin").write_bytes(b"\0\r\xff")
    (root / "big").write_bytes(bytes(101))
    (tmp_path / "outside").write_text("secret")
    (root / "link").symlink_to(tmp_path / "outside")
    (root / "up").symlink_to(tmp_path)
    os.mkfifo(root / "fifo")
    return root


@pytest.fixture(params=["local", "archived"])
def directory(request, root):
    if request.param == "local":
        return LocalDirectory(root, AgentUser(), 100, (), ())
    blobs = DirectoryBlobs(root.with_name("blobs"))
    names = [path.name for path in root.iterdir() if not path.is_fifo()]
    blobs.put("a.work", subprocess.check_output(["tar", "-cz", "--", *names], cwd=root))
    return ArchivedDirectory(blobs, ["a.work"], 100)


def read(directory, path: str) -> bytes:
    with tempfile.TemporaryFile() as file:
        directory.read(path, file)
        file.seek(0)
        return file.read()


def test_read_and_list(directory):
    assert read(directory, "sub/ü.bin") == b"\0\r\xff"
    assert directory.entries("sub") == [FileEntry("ü.bin", "file", 3)]
    assert {FileEntry("sub", "directory"), FileEntry("link", "symlink")} < set(directory.entries(""))


@pytest.mark.parametrize(
    ("path", "problem"),
    [
        ("missing", "does not exist"),
        ("sub", "is a directory, .* not a regular file"),
        ("link", "links are not followed"),
        ("up/outside", "links are not followed|does not exist"),
        ("fifo", "not a regular file|does not exist"),
        ("big", "OAH_LIMITS__DOWNLOAD_BYTES"),
    ],
)
def test_read_refuses(directory, path, problem):
    with pytest.raises(RequestError, match=problem):
        read(directory, path)


@pytest.mark.parametrize("path", ["link", "up/outside", "../outside", "sub", "big/below", "data/admin.key"])
def test_refused_write_changes_nothing(root, path):
    before = sorted(os.listdir(root))
    with pytest.raises(RequestError):
        LocalDirectory(root, AgentUser(), 100, (root / "data",), ()).write(Upload(path, b"x"))
    assert (sorted(os.listdir(root)), root.with_name("outside").read_text()) == (before, "secret")


def test_write_creates_parents_and_keeps_the_mode(root):
    directory = LocalDirectory(root, AgentUser(), 100, (), ())
    directory.write(Upload("a/b/run.sh", b"1", executable=True))
    directory.write(Upload("a/b/run.sh", b"2"))
    assert ((root / "a/b/run.sh").read_bytes(), (root / "a/b/run.sh").stat().st_mode & 0o777) == (b"2", 0o755)


@pytest.mark.parametrize("path", ["", ".", "/a", "a/../b", "a\0", "\udcff", "x" * 256, "x/" * 600])
def test_invalid_paths(path):
    with pytest.raises(InvalidRequest):
        normalize_path(path)


@pytest.mark.system
def test_files_are_accessed_as_the_agent(short_tmp):
    user = AgentUser(65534, 65534)
    user.make_directory(short_tmp / "work")
    directory = LocalDirectory(short_tmp / "work", user, 100, (), ())
    directory.write(Upload("d/mine", b"x"))
    assert (short_tmp / "work/d/mine").stat().st_uid == 65534
    (short_tmp / "work/of-root").touch(mode=0o600)
    with pytest.raises(Forbidden):
        read(directory, "of-root")
