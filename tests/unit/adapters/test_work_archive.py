"""An archived session's working directory follows it from host to host."""

import json
import os
import subprocess
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.homes import work_archive
from oah.adapters.homes.directory import DirectoryHomes, HomeDirectories
from oah.adapters.homes.worktree import GitWorktrees
from oah.core.model.home import HomeMode, HomeRules, Worktree, session_home_from_dict
from oah.core.model.lane import Lane
from oah.core.model.session import Session, SessionState
from oah.errors import AgentError

COMMIT = "git add -A && git -c user.name=t -c user.email=t@example.com commit -qm change"


class MovingSession:
    """Runs shell commands for one session on hosts with separate disks."""

    def __init__(self, root):
        self.root = root
        self.blobs = DirectoryBlobs(root / "blobs")
        self.session = Session("ses_1", "ws_1", Lane("default", "shell"), SessionState.OPEN, datetime.now(UTC))
        self.lost = None

    def run(self, host, command, *, settle=True, mode=HomeMode.ARCHIVED, **options):
        options = {"own": self.root / host / "homes", "work": self.root / host / "work", **options}
        worktrees = GitWorktrees(allowed=(self.root,), path=os.environ["PATH"])
        homes = DirectoryHomes(HomeDirectories(worktrees=worktrees, **options), self.blobs)
        rules = HomeRules(mode=mode, same_cwd=False)
        prepared = homes.prepare(self.session, rules)
        self.lost = prepared.lost
        for directory in (prepared.home, prepared.cwd):
            Path(directory).mkdir(parents=True, exist_ok=True)
        output = subprocess.check_output(["sh", "-ec", command], cwd=prepared.cwd, text=True)
        stored = json.dumps(homes.save(prepared, self.session, rules).to_dict())
        if settle:
            self.session = replace(self.session, home=session_home_from_dict(json.loads(stored)))
        return output.split()


@pytest.fixture
def moving(tmp_path):
    return MovingSession(tmp_path)


def test_names_modes_and_links_are_restored(moving):
    listing = "find . -mindepth 1 -printf '%p:%m:%y:%l\\n' | sort"
    create = "mkdir logs tmp node_modules .git; touch Cargo.lock 'ä b' run; chmod 755 run; ln -s /bin/sh python"
    before = moving.run("a", f"{create}; {listing}")
    assert moving.run("b", listing) == before
    assert moving.lost is None


def test_stale_copy_is_replaced_even_by_an_empty_directory(moving):
    moving.run("a", "touch file")
    moving.run("b", "rm file")
    assert moving.run("a", "ls -A") == []


def test_unsettled_run_is_not_restored(moving):
    moving.run("a", "echo settled > file")
    moving.run("a", "echo lost > file", settle=False)
    assert moving.run("b", "cat file") == ["settled"]


def test_only_changed_groups_are_uploaded_and_old_ones_are_deleted(moving, monkeypatch):
    monkeypatch.setattr(work_archive, "GROUP_BYTES", 16384)
    monkeypatch.setattr(work_archive, "PIECE_BYTES", 8192)
    moving.run("a", "for n in $(seq 60); do echo $n > f$n; done; head -c 50000 /dev/urandom > zz")
    first = set(moving.session.home.work)
    checksum = moving.run("a", "echo changed > f1; cat * | cksum")
    second = set(moving.session.home.work)
    assert len(first) > 8 and len(second - first) == 1
    moving.run("a", "true")
    assert {key for key in moving.blobs.keys("homes/") if key.endswith(".work")} == second
    assert moving.run("b", "cat * | cksum") == checksum


def test_oversized_directory_pins_the_session_and_keeps_the_last_archive(moving):
    moving.run("a", "touch small")
    moving.run("a", "head -c 20000 /dev/zero > large", work_limit=10_000)
    assert moving.run("a", "ls", work_limit=10_000) == ["large", "small"]
    assert moving.session.home.pinned_location is not None
    assert (moving.run("b", "ls"), moving.lost) == (["small"], "home_lost")


def test_shared_working_directory_is_not_rolled_back(moving, tmp_path):
    moving.run("a", "touch kept excluded", work=tmp_path / "shared", work_exclude=("ex*",))
    assert moving.run("b", "ls", work=tmp_path / "shared", work_exclude=("ex*",)) == ["excluded", "kept"]
    assert moving.run("c", "ls") == ["kept"]


def test_directory_named_by_the_user_is_not_archived(moving, tmp_path):
    moving.session = replace(moving.session, cwd=str(tmp_path / "project"))
    moving.run("a", "touch file")
    assert moving.session.home.work == ()


def test_changing_the_mode_or_the_blob_store_keeps_the_files(moving, tmp_path):
    moving.run("a", "touch file", mode=HomeMode.LOCAL)
    moving.run("a", "true")
    moving.blobs = DirectoryBlobs(tmp_path / "new-store")
    moving.run("a", "true")
    assert (moving.run("b", "ls", mode=HomeMode.LOCAL), moving.lost) == (["file"], None)


def test_damaged_archive_is_an_error_and_missing_archive_is_reported(moving):
    moving.run("a", "seq 100000 > file")
    (key,) = moving.session.home.work
    moving.blobs.put(key, moving.blobs.get(key)[:50_000])
    with pytest.raises(AgentError, match="damaged"):
        moving.run("b", "true")
    moving.blobs.delete(key)
    assert (moving.run("b", "ls"), moving.lost) == ([], "home_lost")


def test_worktree_keeps_commits_and_uncommitted_changes(moving, tmp_path):
    subprocess.run(["sh", "-ec", f"git init -q repo; cd repo; touch tracked; {COMMIT}"], cwd=tmp_path, check=True)
    moving.session = replace(moving.session, worktree=Worktree(repo=str(tmp_path / "repo")))
    moving.run("a", "echo edit > tracked")
    assert moving.run("b", f"git status --short; {COMMIT}; touch new") == ["M", "tracked"]
    assert moving.run("a", "git status --short") == ["??", "new"]
