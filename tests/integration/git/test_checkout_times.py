"""Change a new checkout's timestamps together with git's index, with real git."""

import os
import shutil
from datetime import timedelta
from types import SimpleNamespace

import pytest

from oah.adapters.git.checkout_times import stamp_checkout
from oah.adapters.git.transport import GitTransport
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.repository import GitRepository
from tests.support.git_repos import git

OLD_NS = 1_000_000_000_123_456_789
NAMES = [*("n" * length for length in range(1, 10)), " space", "dir/é", os.fsdecode(b"dir/\xff")]


def create_checkout(top, files, *options):
    """Commit files whose timestamps are a second apart, and too old for git to distrust."""
    git(top, "init", "-q", *options)
    for number, (name, content) in enumerate(files.items()):
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_bytes(content)
        os.utime(top / name, ns=(OLD_NS, OLD_NS + number * 10**9))
    git(top, "add", ".")
    git(top, "commit", "-qm", "first")


def stamp(top, user=None):
    transport = GitTransport(
        repository=GitRepository(url="ssh://127.0.0.1/unused"),
        credential=lambda: None,
        progress=SimpleNamespace(raise_if_stopped=lambda: None),
        private=top / ".git",
        search_path=os.environ["PATH"],
        stall=timedelta(0),
    )
    stamp_checkout(transport, top, user or AgentUser(), git_dir=top / ".git")


def list_stale(top):
    """Return the files whose metadata differs from their record. This command reads no content."""
    return git(top, "diff-files", "--name-only").split()


@pytest.mark.parametrize("algorithm", ["sha1", "sha256"])
def test_files_get_the_first_timestamp_and_the_owner_while_the_index_stays_current(tmp_path, algorithm):
    create_checkout(tmp_path, dict.fromkeys(NAMES, b"1\n"), f"--object-format={algorithm}")
    owner = os.geteuid() or 12345
    entries = git(tmp_path, "ls-files", "-s")
    stamp(tmp_path, AgentUser(uid=owner))
    statuses = [(tmp_path / name).stat() for name in NAMES]
    assert {(each.st_mtime_ns, each.st_uid) for each in statuses} == {(OLD_NS, owner)}
    assert (list_stale(tmp_path), git(tmp_path, "ls-files", "-s")) == ([], entries)
    git(tmp_path, "fsck")  # Only this command verifies the index's checksum.

    (tmp_path / "nn").write_bytes(b"2\n")
    assert git(tmp_path, "status", "--porcelain") == " M nn\n"


def test_file_that_changed_after_the_checkout_stays_modified(tmp_path):
    create_checkout(tmp_path, {"a": b"1\n", "b": b"1\n"})
    (tmp_path / "b").write_bytes(b"2\n")
    stamp(tmp_path)
    assert git(tmp_path, "status", "--porcelain") == " M b\n"


def test_link_in_place_of_a_directory_is_not_followed(tmp_path):
    create_checkout(tmp_path, {"a": b"1\n", "dir/b": b"1\n"})
    outside = shutil.move(tmp_path / "dir", tmp_path / ".git/outside")
    (tmp_path / "dir").symlink_to(outside)
    stamp(tmp_path)
    assert (tmp_path / "dir/b").stat().st_mtime_ns != OLD_NS


def test_file_with_a_conversion_is_left_for_git_to_read(tmp_path):
    reversible = ["diff=python", "text=auto", "text=auto eol=crlf", "binary"]
    others = ["text", "eol=lf", "crlf", "ident", "filter=lfs -text", "text=auto working-tree-encoding=latin1"]
    rules = {f" {number}": rule for number, rule in enumerate([*others, *reversible])}
    attributes = "".join(f'"{name}" {rule}\n' for name, rule in rules.items())
    create_checkout(tmp_path, {".gitattributes": attributes.encode(), **dict.fromkeys(rules, b"1")})
    stamp(tmp_path)
    assert [rule for name, rule in rules.items() if (tmp_path / name).stat().st_mtime_ns == OLD_NS] == reversible


@pytest.mark.parametrize("fault", ["other version", "damaged"])
def test_unknown_index_is_left_alone(tmp_path, fault):
    create_checkout(tmp_path, {"a": b"1\n", "b": b"1\n"})
    index = tmp_path / ".git/index"
    if fault == "damaged":
        index.write_bytes(index.read_bytes()[:-1])
    else:
        git(tmp_path, "update-index", "--index-version=4")
    before = index.read_bytes()
    stamp(tmp_path)
    assert index.read_bytes() == before
    assert (tmp_path / "b").stat().st_mtime_ns != OLD_NS


def test_missing_file_is_skipped(tmp_path):
    create_checkout(tmp_path, {"a": b"1\n", "b": b"1\n"})
    (tmp_path / "a").unlink()
    stamp(tmp_path)
    assert ((tmp_path / "b").stat().st_mtime_ns, list_stale(tmp_path)) == (OLD_NS, ["a"])
