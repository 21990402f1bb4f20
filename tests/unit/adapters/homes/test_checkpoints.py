"""Test checkpoints of directories that an agent is changing."""

import os
import shutil
from dataclasses import replace
from datetime import timedelta

import pytest

from oah.adapters.git.diffs import GitChanges
from oah.adapters.homes.snapshots import writer
from oah.core.model.storage.artifact import is_checkpoint_key
from oah.core.model.storage.home import HomeMode
from oah.errors import AgentError, Conflict
from tests.support.harnesses.moving_session import MovingSession, shell
from tests.support.mocks.worker_doubles import started


@pytest.fixture
def moving(tmp_path):
    session = MovingSession(tmp_path)
    session.rules = replace(session.rules, transcripts=("*.jsonl",), rebuilt=("*.sqlite",))
    return session


def act_while_reading(monkeypatch, moving, name, command):
    """Let the agent run a command once, just before the checkpoint reads a file."""
    read, commands = writer.read_chunks, [command]

    def read_late(entry, limit=None):
        if entry.name == name and commands:
            moving.work(commands.pop())
        return read(entry, limit)

    monkeypatch.setattr(writer, "read_chunks", read_late)


def test_transcript_has_no_result_whose_file_was_missed(moving, monkeypatch):
    moving.start("a", "cd; mkdir a z; touch m live.sqlite; echo one > talk.jsonl")
    act_while_reading(monkeypatch, moving, "m", "cd; touch a/result; echo two | tee -a talk.jsonl > z/subagent.jsonl")
    moving.checkpoint("a")
    first = moving.place
    assert moving.start("b", "cd; cat talk.jsonl; find . -type f | sort") == ["one", "./m", "./talk.jsonl"]
    moving.place = first
    moving.checkpoint("a")
    assert moving.start("c", "cd; cat talk.jsonl; ls a") == ["one", "two", "result"]


def test_file_that_moves_during_the_scan_is_saved(moving, monkeypatch):
    moving.start("a", "mkdir a z; touch m z/file")
    act_while_reading(monkeypatch, moving, "m", "mv z/file a")
    moving.checkpoint("a")
    assert moving.start("b", "find . -name file") == ["./a/file"]


def test_small_edit_costs_one_scan_and_one_comparison(moving, monkeypatch):
    moving.start("a", "touch edited other")
    moving.checkpoint("a")
    moving.work("echo 1 > edited")
    walk, roots = writer.walk, []
    monkeypatch.setattr(writer, "is_recent", lambda status: False)
    monkeypatch.setattr(writer, "walk", lambda root, **skipped: roots.append(str(root)) or walk(root, **skipped))
    moving.checkpoint("a")
    assert roots.count(moving.place.cwd) == 2
    assert moving.start("b", "cat edited") == ["1"]


def test_repository_is_intact_even_if_it_changes_during_every_pass(moving, monkeypatch):
    moving.start("a", "git init -q --template= -b main; git commit -q --allow-empty -m 0")
    read = writer.read_chunks

    def commit_first(entry, limit=None):
        if entry.path == ".git/refs/heads/main":
            moving.work("git commit -q --allow-empty -m next")
        return read(entry, limit)

    monkeypatch.setattr(writer, "read_chunks", commit_first)
    moving.checkpoint("a")
    assert moving.start("b", "git fsck --no-dangling; git log -1 --format=%s") == ["next"]


@pytest.mark.parametrize("settled", [False, True])
def test_copy_of_the_agents_environment_is_neither_saved_nor_missed(moving, settled):
    moving.start("a", "cd; mkdir -p .codex/shell_snapshots; echo KEY=dummy > .codex/shell_snapshots/1.sh")
    moving.settle(moving.save("a") if settled else moving.checkpoint("a"))
    assert moving.start("b", "cd; find .") == [".", "./.codex"]
    assert moving.place.omitted == ()  # An omission would repeat a repository's setup.


def test_unchanged_files_store_nothing(moving):
    moving.start("a", "echo 1 > file")
    key, size = moving.checkpoint("a").snapshot, moving.stored_bytes
    assert (moving.checkpoint("a").snapshot, moving.stored_bytes) == (key, size)


def test_replaced_checkpoints_and_their_packs_are_deleted(moving):
    moving.run("a", "echo settled > file")
    moving.start("a", ":")
    for _ in range(6):
        moving.work("head -c 100000 /dev/urandom > file")
        moving.checkpoint("a")
    assert sum(map(is_checkpoint_key, moving.blobs.keys("homes/"))) == 2
    assert moving.stored_bytes < 250_000
    moving.settle(moving.save("a"))
    moving.run("a", ":")
    assert not any(map(is_checkpoint_key, moving.blobs.keys("homes/")))
    assert moving.stored_bytes < 150_000


def continue_elsewhere(moving):
    """Stop a turn on host a, and continue it on host b until its first checkpoint there is replaced."""
    moving.start("a", "echo 1 | tee file > ~/talk.jsonl")
    moving.checkpoint("a", live=False)
    moving.start("b", ":")
    for number in (2, 3, 4):
        moving.work(f"echo {number} | tee file >> ~/talk.jsonl")
        moving.checkpoint("b")


def test_turn_returns_to_an_earlier_host_without_a_warning(moving):
    continue_elsewhere(moving)
    assert (moving.start("a", "cat file"), moving.place.warnings) == (["4"], ())


@pytest.mark.parametrize(("history", "count"), [(timedelta(days=7), 3), (timedelta(0), 2)])
def test_last_checkpoint_of_an_earlier_host_expires_like_a_snapshot(moving, history, count):
    moving.options["history"] = history
    continue_elsewhere(moving)
    assert sum(map(is_checkpoint_key, moving.blobs.keys("homes/"))) == count


def test_fork_starts_from_the_last_settled_run(moving):
    moving.run("a", "echo settled > file")
    for host in "ab":
        moving.start(host, f"echo {host} >> file")
        moving.checkpoint(host)
    moving.save("b", history=timedelta(0))
    assert moving.fork().run("c", "cat file") == ["settled"]


def test_first_run_cannot_be_forked_before_it_ends(moving):
    moving.start("a", "touch file")
    moving.checkpoint("a")
    with pytest.raises(Conflict, match="no snapshot"):
        moving.fork()


def test_directory_that_is_too_large_leaves_the_last_checkpoint_and_no_garbage(moving):
    moving.options = {"work_limit": 50_000}
    moving.start("a", "echo one > ~/talk.jsonl")
    moving.checkpoint("a")
    moving.work("head -c 60000 /dev/urandom > big; echo two >> ~/talk.jsonl")
    stored = moving.stored_bytes
    with pytest.raises(AgentError, match="OAH_LIMITS__WORK_BYTES"):
        moving.checkpoint("a")
    assert moving.stored_bytes == stored
    assert moving.start("b", "cat ~/talk.jsonl; ls") == ["one"]


def test_own_cwd_is_never_restored(moving, tmp_path):
    moving.session = replace(moving.session, cwd=str(tmp_path / "mine"))
    moving.start("a", "echo old | tee file > ~/talk.jsonl")
    moving.checkpoint("a")
    moving.work("echo new > file")
    assert moving.start("b", "cat file ~/talk.jsonl") == ["new", "old"]


@pytest.mark.parametrize("mode", [HomeMode.ARCHIVED, HomeMode.SHARED])
@pytest.mark.parametrize("host", "ab")
def test_own_cwd_may_be_older_only_on_another_host(moving, tmp_path, mode, host):
    moving.options, moving.rules = {"shared": tmp_path / "shared"}, replace(moving.rules, mode=mode)
    moving.session = replace(moving.session, cwd=str(tmp_path / "mine"))
    moving.run("a", "touch ~/talk.jsonl")
    moving.start(host, ":")
    assert moving.place.cwd_is_older == (host == "b")


def test_restored_work_beside_a_surviving_home_is_reported_as_older(moving):
    moving.start("a", "echo old | tee file > ~/talk.jsonl")
    moving.checkpoint("a")
    moving.work("echo new | tee file > ~/talk.jsonl")
    shutil.rmtree(moving.place.cwd)
    assert (moving.start("a", "cat file ~/talk.jsonl"), moving.place.cwd_is_older) == (["old", "new"], True)
    assert (moving.start("b", "cat file ~/talk.jsonl"), moving.place.cwd_is_older) == (["old", "old"], False)


def test_position_is_known_even_if_the_baseline_cannot_be_restored(moving, tmp_path):
    moving.start("a", "mkdir -p ../.ses_1.baseline/git; echo marker > ../.ses_1.baseline/tree")
    moving.checkpoint("a")
    moving.start("b", "touch ../.ses_1.baseline")
    assert moving.homes("b").resume(moving.place, moving.session, moving.rules, "run_1/0/0").place == "a"


def test_shared_volume_keeps_its_newer_files(moving, tmp_path):
    moving.options, moving.rules = {"shared": tmp_path / "shared"}, replace(moving.rules, mode=HomeMode.SHARED)
    moving.start("a", "echo old > file")
    moving.checkpoint("a")
    moving.work("echo new > file")
    assert moving.start("b", "cat file") == ["new"]


@pytest.mark.parametrize("worktree", [False, True])
def test_diff_on_another_host_covers_the_interrupted_attempt(moving, tmp_path, worktree):
    def begin(host, attempt):
        changes = GitChanges(
            blobs=moving.blobs, work=tmp_path / host / "work", private=(), limit=10**6, search_path=os.environ["PATH"]
        )
        run = replace(started(moving.session.id, "a").run, attempt=attempt)
        return changes.begin(moving.session, run, moving.place, continues=attempt > 1)

    shell(tmp_path, "git init -q origin; git -C origin commit -q --allow-empty -m 0")
    if worktree:
        shell(tmp_path, "git clone -q origin a/repo; git clone -q origin b/repo")
    moving.run(
        "a", "echo earlier > untracked" if worktree else f"git clone -q {tmp_path}/origin .; echo earlier > untracked"
    )
    moving.start("a", ":")
    begin("a", 1)
    moving.work("echo 1 >> untracked; echo 1 > committed; git add committed; git commit -qm first")
    moving.checkpoint("a")
    assert moving.start("b", "git log -1 --format=%s; git status --short") == ["first", "??", "untracked"]
    homes = moving.homes("b")
    assert homes.resume(moving.place, moving.session, moving.rules, "another turn") is None
    assert homes.resume(moving.place, moving.session, moving.rules, "run_1/0/0").attempt == 1
    baseline = begin("b", 2)
    moving.work("echo 2 > later")
    diff = baseline.diff()
    assert (diff.error, diff.since_attempt, diff.files, diff.insertions) == (None, 1, 3, 3)
