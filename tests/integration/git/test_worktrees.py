"""Tests for creating and safely removing session worktrees, using real git."""

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.worktree import GitWorktrees
from oah.adapters.homes.cleanup import DirectoryCleanup
from oah.adapters.homes.config import HomeDirectories
from oah.adapters.homes.directory import DirectoryHomes
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.ids import SessionId
from oah.core.model.storage.home import HomeRules, Worktree, is_valid_git_ref
from oah.errors import AgentError
from tests.support.samples.home_sessions import commit, git, session

BRANCH = "oah/ses_1"
UID = GID = 65534


@pytest.fixture
def repo(tmp_path: Path) -> Path:
    at = tmp_path / "repos" / "one"
    at.mkdir(parents=True)
    git(at, "init", "-q", "-b", "main")
    commit(at, "first")
    return at


@pytest.fixture
def trees(tmp_path: Path) -> GitWorktrees:
    return GitWorktrees(allowed=(tmp_path / "repos",), path=os.environ["PATH"], timeout=timedelta(seconds=20))


def code(trees: GitWorktrees, at: Path, worktree: Worktree) -> str:
    with pytest.raises(AgentError) as error:
        trees.ensure(at, "ses_1", worktree)
    assert not at.exists() or list(at.iterdir())
    return error.value.code


def test_worktree_gets_own_branch_and_is_reused(trees: GitWorktrees, repo: Path, tmp_path: Path) -> None:
    at = tmp_path / "work" / "ses_1"
    git(repo, "branch", "other")
    second = commit(repo, "second")
    trees.ensure(at, "ses_1", Worktree(repo=str(repo)))
    assert (git(at, "branch", "--show-current"), git(at, "rev-parse", "HEAD")) == (BRANCH, second)
    (at / "draft").write_text("not committed")
    trees.ensure(at, "ses_1", Worktree(repo=str(repo)))
    assert (at / "draft").read_text() == "not committed"
    another = tmp_path / "work" / "ses_2"
    trees.ensure(another, "ses_2", Worktree(repo=str(repo), ref="other"))
    assert not (another / "second").exists() and (another / "first").exists()


def test_hooks_of_the_repository_are_not_run(trees: GitWorktrees, repo: Path, tmp_path: Path) -> None:
    hook = repo / ".git" / "hooks" / "post-checkout"
    hook.write_text(f"#!/bin/sh\ntouch {tmp_path}/ran\n")
    hook.chmod(0o755)
    trees.ensure(tmp_path / "ses_1", "ses_1", Worktree(repo=str(repo)))
    assert not (tmp_path / "ran").exists()


def test_invalid_worktree_request_returns_error_code(trees: GitWorktrees, repo: Path, tmp_path: Path) -> None:
    at = tmp_path / "work" / "ses_1"
    (repo.parent / "plain").mkdir()
    (repo.parent / "out").symlink_to(tmp_path)
    outside = tmp_path / "outside"
    outside.mkdir()
    git(outside, "init", "-q")
    (repo.parent / "borrowed").mkdir()
    (repo.parent / "borrowed" / ".git").write_text(f"gitdir: {outside}/.git\n")
    assert code(trees, at, Worktree(repo=str(repo.parent / "none"))) == "repository_missing"
    assert code(trees, at, Worktree(repo=str(repo.parent / "plain"))) == "not_a_repository"
    assert code(trees, at, Worktree(repo=str(outside))) == "repository_not_allowed"
    assert code(trees, at, Worktree(repo=str(repo.parent / "out" / "outside"))) == "repository_not_allowed"
    assert code(trees, at, Worktree(repo=str(repo.parent / "borrowed"))) == "repository_not_allowed"
    assert code(trees, at, Worktree(repo=str(repo), ref="nowhere")) == "ref_missing"
    at.mkdir(parents=True, exist_ok=True)
    (at / "somebody's").write_text("x")
    assert code(trees, at, Worktree(repo=str(repo))) == "worktree_occupied"
    assert git(repo, "branch", "--list", "oah/*") == ""


def test_repository_subdirectory_is_rejected(trees: GitWorktrees, repo: Path, tmp_path: Path) -> None:
    (repo / "below").mkdir()
    assert code(trees, tmp_path / "ses_1", Worktree(repo=str(repo / "below"))) == "not_a_repository"


def test_git_timeout_leaves_no_partial_worktree(repo: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake = tmp_path / "bin"
    fake.mkdir()
    script = fake / "git"
    real = git(repo, "--exec-path") + "/git"
    script.write_text(f'#!/bin/sh\ncase "$*" in *"worktree add"*) sleep 30;; esac\nexec {real} "$@"\n')
    script.chmod(0o755)
    path = f"{fake}:{os.environ['PATH']}"
    run, shortened = AgentUser.run, []

    def run_with_short_add(user, argv, *, timeout, **options):
        if "worktree add" in " ".join(argv):
            shortened.append(timeout)
            timeout = timedelta(seconds=0.3)
        return run(user, argv, timeout=timeout, **options)

    monkeypatch.setattr(AgentUser, "run", run_with_short_add)
    trees = GitWorktrees(allowed=(repo.parent,), path=path, timeout=timedelta(seconds=45))
    assert code(trees, tmp_path / "ses_1", Worktree(repo=str(repo))) == "worktree_failed"
    assert git(repo, "branch", "--list", "oah/*") == ""
    assert set(shortened) == {trees.timeout}


def test_incomplete_worktree_is_recreated(trees: GitWorktrees, repo: Path, tmp_path: Path) -> None:
    """Simulate a worker killed during checkout."""
    at = tmp_path / "ses_1"
    trees.ensure(at, "ses_1", Worktree(repo=str(repo)))
    note = tmp_path / ".ses_1.worktree"
    note.write_text(note.read_text().replace("true", "false"))
    (at / "first").unlink()
    trees.ensure(at, "ses_1", Worktree(repo=str(repo)))
    assert (at / "first").exists() and git(at, "status", "--porcelain") == ""


@pytest.mark.parametrize("ref", ["refs/stash", "refs/bisect/bad", "refs/worktree/mark", "refs/rewritten/onto"])
def test_temporary_ref_does_not_count_as_saved_work(trees, repo, tmp_path, ref):
    at = tmp_path / "ses_1"
    trees.ensure(at, "ses_1", Worktree(repo=str(repo)))
    git(at, "checkout", "-q", "--detach")
    done = commit(at, "done")
    for directory in (at, repo):
        git(directory, "update-ref", ref, done)
    assert trees.remove(at) == "there are commits that are not on any branch"
    git(at, "checkout", "-q", "-B", BRANCH)
    assert trees.remove(at) is None
    assert git(repo, "rev-parse", BRANCH) == done


def test_removal_preserves_uncommitted_and_unmerged_work(trees: GitWorktrees, repo: Path, tmp_path: Path) -> None:
    at = tmp_path / "ses_1"
    trees.ensure(at, "ses_1", Worktree(repo=str(repo)))
    (at / "draft").write_text("x")
    assert trees.remove(at) == "there are changes that are not committed"
    (at / "draft").unlink()
    done = commit(at, "done")
    assert trees.remove(at) is None and not at.exists()
    assert git(repo, "rev-parse", BRANCH) == done

    trees.ensure(at, "ses_1", Worktree(repo=str(repo)))
    assert (at / "done").exists()
    git(at, "checkout", "-q", "--detach")
    commit(at, "lost?")
    assert trees.remove(at) == "there are commits that are not on any branch"
    git(at, "checkout", "-q", BRANCH)
    git(repo, "merge", "-q", BRANCH)
    assert trees.remove(at) is None
    assert git(repo, "branch", "--list", "oah/*") == ""
    assert git(repo, "worktree", "list", "--porcelain").count("worktree ") == 1


@pytest.mark.parametrize("mode", [0o111, 0o644, 0o000], ids=oct)
@pytest.mark.parametrize("is_tracked", [False, True])
def test_removal_keeps_work_that_git_cannot_read(trees, repo, tmp_path, mode, is_tracked):
    at = tmp_path / "ses_1"
    trees.ensure(at, "ses_1", Worktree(repo=str(repo)))
    (at / "hidden").mkdir()
    if is_tracked:
        commit(at, "hidden/work")
    (at / "hidden/work").write_text("not committed")
    (at / "hidden").chmod(mode)
    assert trees.remove(at) is not None
    (at / "hidden").chmod(0o755)
    assert (at / "hidden/work").read_text() == "not committed"


@pytest.fixture
def passable() -> Iterator[Path]:
    """Yield a directory that every user can traverse."""
    at = Path(tempfile.mkdtemp(dir="/tmp"))
    at.chmod(0o711)
    yield at
    shutil.rmtree(at)


@pytest.mark.system
def test_git_runs_as_agent_user(passable: Path) -> None:
    repo, work = passable / "repos" / "one", passable / "work"
    for made in (repo.parent, repo, work):  # set modes regardless of umask
        made.mkdir()
        made.chmod(0o755)
    git(repo, "init", "-q", "-b", "main")
    commit(repo, "first")
    for path in (repo, *repo.rglob("*")):
        os.chown(path, UID, GID)
    trees = GitWorktrees(allowed=(repo.parent,), path=os.environ["PATH"], uid=UID, gid=GID)
    trees.ensure(work / "ses_1", "ses_1", Worktree(repo=str(repo)))
    assert (work / "ses_1" / "first").stat().st_uid == UID
    left = DirectoryCleanup(passable / "homes", work, trees)
    assert scan_session_ids(left) == {"ses_1"} and left.remove(SessionId("ses_1"))
    left.empty_trash()
    assert os.listdir(work) == []
    assert not list((repo / ".git" / "worktrees").glob("*")) and not list((repo / ".git").rglob("oah/*"))
    for path in (repo, *repo.rglob("*")):
        os.chown(path, 0, 0)
    assert code(trees, work / "ses_2", Worktree(repo=str(repo))) == "worktree_failed"
    assert os.listdir(work) == []


def test_worktree_becomes_session_cwd(trees: GitWorktrees, repo: Path, tmp_path: Path) -> None:
    directories = HomeDirectories(own=tmp_path / "homes", work=tmp_path / "work", worktrees=trees)
    homes = DirectoryHomes(directories, DirectoryBlobs(tmp_path / "b"), host="a")
    by_profile = HomeRules(worktree=Worktree(repo=str(repo)))
    place = homes.prepare(session(cwd=None), by_profile)
    assert (place.cwd, place.own_cwd) == (str(tmp_path / "work" / "ses_1"), False)
    assert git(Path(place.cwd), "branch", "--show-current") == BRANCH
    assert homes.prepare(session(cwd="/w"), by_profile).cwd == "/w"
    moved = HomeRules(worktree=Worktree(repo="/nowhere"))
    assert homes.prepare(session(cwd=None), moved).cwd == place.cwd


def test_only_plain_ref_names_are_valid() -> None:
    assert all(map(is_valid_git_ref, ("main", "origin/main", "v1.0", "fix/#12", "fix/größe", "a" * 40)))
    assert not any(map(is_valid_git_ref, ("", "-b", "a..b", "HEAD@{1}", "a b", "a:b", "HEAD^", "x\n", "--all")))


# -- leftovers --------------------------------------------------------------------------------------------------------


def scan_session_ids(at: DirectoryCleanup) -> set[str]:
    return {each.session_id for each in at.next_batch(100)}


def test_cleanup_removes_only_session_directories(tmp_path: Path) -> None:
    homes, work, elsewhere = tmp_path / "homes", tmp_path / "work", tmp_path / "elsewhere"
    for path in (homes / "ws" / "ses_1" / "deep", homes / "ws" / "ses_2", work / "ses_1", elsewhere / "ses_3"):
        path.mkdir(parents=True)
        (path / "file").write_text("x")
    (work / "project").mkdir()
    (work / "ses_3").symlink_to(elsewhere / "ses_3")
    (homes / "other").symlink_to(elsewhere)
    (work / "ses_1" / "out").symlink_to(elsewhere)
    cache = homes / "ws" / "ses_1" / "cache"
    cache.mkdir()
    (cache / "x").write_text("x")
    cache.chmod(0o500)
    (homes / "ws" / "ses_1" / "closed").mkdir(mode=0o000)
    at = DirectoryCleanup(homes, work, GitWorktrees())
    assert scan_session_ids(at) == {"ses_1", "ses_2"}
    assert at.remove(SessionId("ses_1"))
    assert not at.remove(SessionId("ses_3")) and not at.remove(SessionId("../elsewhere"))
    at.empty_trash()
    assert sorted(os.listdir(homes / "ws")) == ["ses_2"]
    assert sorted(os.listdir(work)) == ["project", "ses_3"]
    assert (elsewhere / "ses_3" / "file").exists()


def test_large_tree_is_removed_in_bounded_passes(tmp_path: Path) -> None:
    home = tmp_path / "homes" / "ws" / "ses_1"
    home.mkdir(parents=True)
    before = os.getcwd()
    try:
        os.chdir(home)
        for _ in range(150):
            os.mkdir("d")
            os.chdir("d")
    finally:
        os.chdir(before)
    for number in range(300):
        (home / str(number)).write_text("")
    at = DirectoryCleanup(tmp_path / "homes", tmp_path / "work", GitWorktrees())
    scan_session_ids(at)
    assert at.remove(SessionId("ses_1"))
    at.empty_trash(100)
    assert os.listdir(tmp_path / "homes" / "ws")
    for _ in range(10):
        at.empty_trash(100)
    assert os.listdir(tmp_path / "homes" / "ws") == []


def test_cleanup_keeps_dirty_worktree(trees: GitWorktrees, repo: Path, tmp_path: Path) -> None:
    work = tmp_path / "work"
    trees.ensure(work / "ses_1", "ses_1", Worktree(repo=str(repo)))
    (work / "ses_1" / "draft").write_text("x")
    at = DirectoryCleanup(tmp_path / "homes", work, trees)
    assert scan_session_ids(at) == {"ses_1"}
    assert not at.remove(SessionId("ses_1"))
    assert (work / "ses_1" / "draft").exists() and trees.read_metadata(work / "ses_1") is not None
    (work / "ses_1" / "draft").unlink()
    assert at.remove(SessionId("ses_1"))
    at.empty_trash()
    assert os.listdir(work) == []


def test_leftover_age_uses_newest_directory(tmp_path: Path) -> None:
    for path in (tmp_path / "homes" / "ws" / "ses_1", tmp_path / "work" / "ses_1"):
        path.mkdir(parents=True)
    os.utime(tmp_path / "work" / "ses_1", (0, time.time() - 5_000))
    at = DirectoryCleanup(tmp_path / "homes", tmp_path / "work", GitWorktrees())
    assert at.next_batch(9)[0].age < timedelta(seconds=600)
    os.utime(tmp_path / "homes" / "ws" / "ses_1", (0, time.time() - 4_000))
    assert timedelta(seconds=3_900) < at.next_batch(9)[0].age < timedelta(seconds=4_600)


def test_worktree_of_an_unlocked_git_crypt_checkout_finds_the_key(
    trees: GitWorktrees, repo: Path, tmp_path: Path
) -> None:
    (repo / ".git/git-crypt").mkdir()
    (repo / ".git/git-crypt/key").touch()
    for name, letters in (("clean", "a-y b-z"), ("smudge", "b-z a-y")):
        command = f'test -f "$(git rev-parse --git-dir)/git-crypt/key" && tr {letters}'  # The real one looks there too.
        git(repo, "config", f"filter.git-crypt.{name}", command)
    git(repo, "config", "filter.git-crypt.required", "true")
    (repo / ".gitattributes").write_text("*.conf filter=git-crypt\n")
    (repo / "app.conf").write_text("secret\n")
    git(repo, "add", "-A")
    git(repo, "commit", "-qm", "Encrypt")
    at = tmp_path / "work" / "ses_1"
    trees.ensure(at, "ses_1", Worktree(repo=str(repo)))
    assert ((at / "app.conf").read_text(), git(at, "status", "--porcelain")) == ("secret\n", "")
