"""Test diff capture with real git repositories."""

import os
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.diffs import MAX_UNTRACKED_BYTES, GitChanges
from oah.adapters.git.worktree import GitWorktrees
from oah.adapters.homes.cleanup import DirectoryCleanup
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.parsing.patch import split_patch
from oah.resources.hardening import secure_data_dir
from oah.settings import Settings
from tests.support.samples.git_repos import create_repository, git

FILES = {"a.txt": b"one\n", "crlf": b"x\r\ny\r\n", "gone": b"bye\n", ".gitignore": b"*.log\n"}


def tracker(root: Path, **options) -> GitChanges:
    options = {"private": (root,), "limit": 1 << 20, "search_path": os.environ["PATH"], **options}
    return GitChanges(blobs=DirectoryBlobs(root / "blobs"), work=root / "work", **options)


def begin(changes: GitChanges, cwd: Path, *, attempt: int = 1, continues: bool = False, own: bool = False):
    run = SimpleNamespace(id="run_1", session_id="ses_1", attempt=attempt)
    place = SimpleNamespace(cwd=str(cwd), home=str(changes.work.with_name("home")))
    return changes.begin(
        SimpleNamespace(cwd=None if own else str(cwd), options={}, worktree=None), run, place, continues=continues
    )


def contents(root: Path) -> dict:
    files = (path for path in root.rglob("*") if path.is_file() and ".git" not in path.relative_to(root).parts)
    return {path.relative_to(root): (path.read_bytes(), path.lstat().st_mode & 0o170100) for path in files}


@pytest.mark.parametrize(
    "script",
    [
        "echo two > a.txt; rm gone; mkdir d; printf 'no newline' > 'd/ü x'; : > empty",
        r"printf '\0\377' > binary; printf 'caf\351\n' > latin1; printf 'z\r\n' >> crlf",
        "mv gone renamed; chmod +x a.txt; ln -s a.txt link; rm untracked",
        "echo two >> a.txt; git commit -qam change; git gc -q --prune=now; echo three >> untracked",
    ],
)
def test_patch_reproduces_the_run_on_a_copy_of_a_dirty_repository(tmp_path, script):
    repo, changes = create_repository(tmp_path / "my: repö", FILES), tracker(tmp_path / "data")
    (repo / "a.txt").write_text("own\n")
    (repo / "untracked").write_text("mine\n")
    copy = shutil.copytree(repo, tmp_path / "copy")
    baseline = begin(changes, repo)
    env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path / "data/home")}
    subprocess.run(["sh", "-ec", script], cwd=repo, env=env, check=True)

    git(copy, "apply", stdin=changes.blobs.get(baseline.diff().blob))
    assert contents(copy) == contents(repo)


@pytest.mark.parametrize("index_option", ["--no-split-index", "--split-index"])
def test_capture_leaves_the_git_directory_unchanged(tmp_path, index_option):
    repo = create_repository(tmp_path / "repo", FILES)
    (repo / "staged").write_text("staged\n")
    git(repo, "update-index", index_option, "--add", "staged")
    before = contents(repo / ".git")
    baseline = begin(tracker(tmp_path / "data"), repo)
    (repo / "a.txt").write_text("1\n2\n")
    (repo / "ignored.log").write_text("noise\n")
    summary = baseline.diff()
    assert (summary.files, summary.insertions, summary.deletions, baseline.branch()) == (1, 2, 1, "main")
    assert contents(repo / ".git") == before


def test_data_directory_is_left_out_of_a_repository_without_commits(tmp_path):
    repo = create_repository(tmp_path / "repo", {})
    changes = tracker(repo / ".oah")
    (repo / "sub").mkdir()
    baseline = begin(changes, repo / "sub")
    (repo / ".oah/admin.key").write_text("secret")
    assert (baseline.diff().files, baseline.diff().blob) == (0, None)
    (repo / "sub/new").write_text("x\n")
    assert b"+++ b/sub/new" in changes.blobs.get(baseline.diff().blob)
    assert begin(changes, changes.work / "ses_1", own=True) is None


@pytest.mark.parametrize(("continues", "files", "since"), [(True, 2, 1), (False, 1, 2)])
def test_retry_includes_earlier_changes_but_a_requeue_does_not(tmp_path, continues, files, since):
    repo, changes = create_repository(tmp_path / "repo", FILES), tracker(tmp_path / "data")
    begin(changes, repo)
    (repo / "first").write_text("1")
    baseline = begin(changes, repo, attempt=2, continues=continues)
    (repo / "second").write_text("2")
    summary = baseline.diff()
    assert (summary.files, summary.since_attempt) == (files, since)

    cleanup = DirectoryCleanup(tmp_path / "homes", changes.work, GitWorktrees())
    cleanup.remove("ses_1")
    cleanup.empty_trash()
    assert list(changes.work.iterdir()) == []


def test_failures_are_reported_instead_of_an_empty_patch(tmp_path):
    repo, changes = create_repository(tmp_path / "repo", FILES), tracker(tmp_path / "data", limit=10)
    assert "git" in begin(replace(changes, search_path="/nonexistent"), repo).diff().error
    assert "disabled" in begin(replace(changes, limit=0), repo).diff().error
    baseline = begin(changes, repo)
    create_repository(repo / "nested", {})
    assert "nested" in baseline.diff().warning
    (repo / "new").write_text("x")
    assert "OAH_LIMITS__DIFF_BYTES" in baseline.diff().error
    (repo / "huge").touch()
    os.truncate(repo / "huge", MAX_UNTRACKED_BYTES + 1)
    assert ".gitignore" in baseline.diff().error


@pytest.mark.system
def test_capture_reads_only_what_the_agent_can_read(short_tmp):
    short_tmp.chmod(0o755)
    repo = create_repository(short_tmp / "repo", FILES)
    subprocess.run(["chown", "-R", "65534:65534", repo], check=True)
    changes = tracker(short_tmp / "data", user=AgentUser(65534, 65534))
    baseline = begin(changes, repo)
    (repo / "a.txt").write_text("changed\n")
    (repo / "of-root").touch(mode=0o600)
    (repo / "of-root").write_text("secret\n")
    summary = baseline.diff()
    assert summary.files == 1 and "of-root" in summary.warning
    assert b"secret" not in changes.blobs.get(summary.blob)


def test_git_ignores_the_default_data_directory(tmp_path, monkeypatch):
    repo = create_repository(tmp_path / "repo", {})
    monkeypatch.setattr(os, "umask", lambda mask: mask)
    secure_data_dir(Settings(data_dir=repo / ".oah"))
    (repo / ".oah/admin.key").write_text("secret")
    assert git(repo, "status", "--porcelain") == ""


def as_agent(tmp_path, repo, script):
    env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path / "data/home")}
    subprocess.run(["sh", "-ec", script], cwd=repo, env=env, check=True)


@pytest.mark.parametrize("rules", [".config/git/ignore", "my rules"])
def test_global_ignore_rules_apply_to_the_agent_and_the_diff(tmp_path, monkeypatch, rules):
    repo, changes = create_repository(tmp_path / "repo", FILES), tracker(tmp_path / "data")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    (tmp_path / ".config/git").mkdir(parents=True)
    (tmp_path / rules).write_text(".env")
    if rules == "my rules":
        (tmp_path / ".gitconfig").write_text(f"[core]\nexcludesFile = ~/{rules}\n")
    baseline = begin(changes, repo)
    as_agent(tmp_path, repo, "echo TOKEN=1 > .env; echo two >> a.txt; git add -A; git commit -qm edit")
    assert git(repo, "show", "--name-only", "--format=").split() == ["a.txt"]
    assert baseline.diff().files == 1


@pytest.mark.parametrize(
    ("script", "paths"),
    [("touch crlf", []), ("echo z >> crlf", ["crlf"]), ("git add --renormalize .", ["crlf"])],
)
def test_worktree_omits_a_file_that_only_a_conversion_changes(tmp_path, script, paths):
    repo, changes = create_repository(tmp_path / "repo", FILES), tracker(tmp_path / "data")
    (repo / ".gitattributes").write_text("crlf text\n")
    git(repo, "add", ".gitattributes")
    git(repo, "commit", "-qm", "Add a rule")
    worktree = tmp_path / "worktree"
    git(repo, "worktree", "add", "-q", str(worktree))
    baseline = begin(changes, worktree)
    as_agent(tmp_path, worktree, f"touch -d tomorrow crlf; echo hi > new; {script}")
    files = split_patch(changes.blobs.get(baseline.session_diff().blob))
    assert [each.path for each in files] == [*paths, "new"]


def test_patch_lists_every_file_under_its_real_name(tmp_path):
    repo, changes = create_repository(tmp_path / "repo", FILES), tracker(tmp_path / "data")
    baseline = begin(changes, repo)
    as_agent(
        tmp_path, repo, r"mkdir 'a b'; echo ++ > 'a b/c'; printf '\0' > 設計; mv gone 'ü\"'; rm crlf; echo x > a.txt"
    )
    files = split_patch(changes.blobs.get(baseline.diff().blob))
    assert {each.path: (each.change, each.binary, each.insertions, each.deletions) for each in files} == {
        "a b/c": ("added", False, 1, 0),
        "設計": ("added", True, 0, 0),
        'ü\\"': ("renamed", False, 0, 0),
        "crlf": ("deleted", False, 0, 2),
        "a.txt": ("modified", False, 1, 1),
    }


@pytest.mark.parametrize(
    ("before", "script", "paths", "warning"),
    [
        ("git sparse-checkout set inside", "mkdir out; echo x > out/new", ["out/new"], None),
        (
            "echo 'a.txt working-tree-encoding=odd' > .gitattributes; touch a.txt",
            "echo x > new; rm gone",
            ["gone", "new"],
            None,
        ),
        (":", "git clone -q . inner", ["inner"], "inner"),
        ("git clone -q . inner; git add inner 2>/dev/null", "echo x >> inner/a.txt", [], "inner"),
    ],
)
def test_unusual_checkouts_give_a_patch_or_a_warning(tmp_path, before, script, paths, warning):
    repo, changes = create_repository(tmp_path / "repo", FILES), tracker(tmp_path / "data")
    as_agent(tmp_path, repo, before)
    baseline = begin(changes, repo)
    as_agent(tmp_path, repo, script)
    summary = baseline.diff()
    assert (summary.error, summary.warning and summary.warning.split()[-1]) == (None, warning)
    assert [each.path for each in split_patch(changes.blobs.get(summary.blob) if summary.blob else b"")] == paths


def test_clone_in_a_subdirectory_of_the_sessions_own_directory_gets_a_diff(tmp_path):
    repo = create_repository(tmp_path / "own/project", FILES)
    baseline = begin(tracker(tmp_path / "data"), repo.parent, own=True)
    (repo / "new").touch()
    assert baseline.diff().files == 1


def test_empty_git_directory_does_not_hide_the_enclosing_repository(tmp_path):
    repo = create_repository(tmp_path / "repo", FILES)
    (repo / "src/.git").mkdir(parents=True)
    baseline = begin(tracker(tmp_path / "data"), repo / "src")
    (repo / "a.txt").write_text("two\n")
    git(repo, "switch", "-qc", "topic")
    assert (baseline.diff().files, baseline.branch()) == (1, "topic")


@pytest.mark.system
def test_lfs_patches_carry_content_and_apply_in_order(tmp_path):
    repo, changes = create_repository(tmp_path / "repo", FILES), tracker(tmp_path / "data")
    as_agent(tmp_path, repo, "git lfs install --local; git lfs track '*.csv'; seq 900 | tee a.csv > b.csv; git add -A")
    copy = shutil.copytree(repo, tmp_path / "copy")
    git(repo, "config", "--remove-section", "filter.lfs")
    for turn in range(2):
        baseline = begin(changes, repo)
        as_agent(tmp_path, repo, f"touch a.csv; echo {turn} >> b.csv")
        summary = baseline.diff()
        assert summary.files == 1
        git(copy, "apply", stdin=changes.blobs.get(summary.blob))
        assert contents(copy) == contents(repo)


@pytest.mark.parametrize("mode", ["111", "644", "000"])
@pytest.mark.parametrize("work", ["new/file", "tracked/file", "tracked/new"])
def test_directory_that_git_cannot_read_is_named_and_hides_no_other_edit(tmp_path, work, mode):
    repo = create_repository(tmp_path / "repo", FILES | {"tracked/file": b"old\n"})
    changes, directory = tracker(tmp_path / "data"), Path(work).parent.name
    baseline = begin(changes, repo)
    script = f"echo two > a.txt; mkdir -p {directory}; echo hidden-work > {work}; chmod {mode} {directory}"
    subprocess.run(["sh", "-ec", script], cwd=repo, check=True)
    summary = baseline.diff()
    patch = changes.blobs.get(summary.blob).decode()
    assert "+two" in patch and "deleted file" not in patch
    assert "+hidden-work" in patch or f"{directory}/" in summary.warning  # Root reads it.


def test_ignored_directory_that_git_cannot_read_gives_no_warning(tmp_path):
    repo, changes = create_repository(tmp_path / "repo", FILES), tracker(tmp_path / "data")
    baseline = begin(changes, repo)
    subprocess.run(["sh", "-ec", "echo new > new; mkdir -m 0 data.log"], cwd=repo, check=True)
    summary = baseline.diff()
    assert (summary.files, summary.warning) == (1, None)
