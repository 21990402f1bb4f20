"""A worktree's git state moves between hosts that have their own clones."""

from pathlib import Path

import pytest

from oah.adapters.agents.host.sandbox.session_roots import Pin
from oah.adapters.git import worktree
from oah.errors import AgentError
from tests.support.harnesses.moving_session import MovingSession, shell

pytestmark = pytest.mark.expensive

STATE = "git status --short --branch; git log --format=%H; git diff --cached; git stash list --format=%H; git tag"


def commit(name):
    return f"echo {name} >> {name}; git add {name}; git commit -qm {name}"


@pytest.fixture
def moving(tmp_path):
    """Host b's clone is one commit ahead of host a's."""
    shell(tmp_path, f"git init -q -b main a/repo; cd a/repo; {commit('app')}")
    shell(tmp_path, f"git clone -q a/repo b/repo; cd b/repo; {commit('billing')}")
    return MovingSession(tmp_path)


@pytest.mark.parametrize(("first", "second"), ["ab", "ba"])
def test_base_commits_branch_index_and_stash_move(moving, first, second):
    work = f"{commit('one')}; git tag -am v1 v1; git switch -qc feature/x; {commit('two')}; echo s > app; git stash -q"
    before = moving.run(first, f"{work}; echo staged > new; git add new; echo edited > new; {STATE}")
    assert moving.run(second, STATE) == before
    after = moving.run(second, f"git commit -q --amend -m amended; git stash pop -q; {STATE}")
    assert (moving.run(first, f"git fsck --no-dangling; {STATE}"), moving.warnings) == (after, [])


def test_hosts_can_share_one_repository(moving, tmp_path):
    shell(tmp_path, "mkdir c; ln -s ../a/repo c/repo")
    moving.run("a", "echo edit > app")
    after = moving.run("c", f"git commit -qam edit; touch new; {STATE}")
    assert (moving.run("a", STATE), moving.warnings) == (after, [])


def test_conflicted_rebase_continues_on_another_host(moving):
    sides = "git switch -qc side; echo x > app; git commit -qam x; git switch -q -; echo y > app; git commit -qam y"
    moving.run("a", f"{sides}; git rebase -q side || :")
    resolve = "git checkout -q --theirs app; git add app; GIT_EDITOR=: git rebase --continue >&2"
    assert moving.run("b", f"{resolve}; git log --format=%s") == ["y", "x", "app"]


def test_someone_elses_branch_of_the_same_name_is_not_moved(moving, tmp_path):
    shell(tmp_path / "b" / "repo", "git branch fix")
    moving.run("a", f"git switch -qc fix; {commit('mine')}")
    assert moving.run("b", "git branch --show-current; git log --format=%s") == ["oah/ses_1-fix", "mine", "app"]
    assert moving.warnings == ["git_state"]
    assert shell(tmp_path / "b" / "repo", "git log --format=%s fix") == ["billing", "app"]


def test_clone_that_is_too_old_fails_the_run_until_it_is_fetched(moving, tmp_path, monkeypatch):
    monkeypatch.setattr(worktree, "HISTORY_COMMITS", 1)
    shell(tmp_path / "b" / "repo", commit("newer"))
    before = moving.run("b", f"{commit('mine')}; {STATE}")
    with pytest.raises(AgentError, match="base commit"):
        moving.run("a", "true")
    shell(tmp_path / "a" / "repo", "git pull -q ../../b/repo main")
    assert moving.run("a", STATE) == before


def test_fork_gets_its_own_branch(moving):
    moving.run("a", f"{commit('one')}; touch draft")
    fork = moving.fork()
    moving.run("a", commit("left"))
    log = "git status --short --branch; git log --format=%s"
    assert fork.run("a", f"{commit('right')}; {log}") == ["##", "oah/ses_2", "??", "draft", "right", "one", "app"]
    assert moving.run("a", log) == ["##", "oah/ses_1", "??", "draft", "left", "one", "app"]


def test_nested_worktree_moves_and_a_fork_gets_its_own(moving):
    enter = "cd '.agent/my task'"
    work = f"{commit('one')}; echo staged > new; git add new; echo edited > new"
    before = moving.run("a", f"git worktree add -qb task '.agent/my task'; {enter}; {work}; {STATE}")
    assert (moving.run("b", f"{enter}; {STATE}"), moving.warnings) == (before, [])
    after = moving.run("b", f"{enter}; {commit('two')}; {STATE}")
    assert (moving.run("a", f"{enter}; git fsck --no-dangling; {STATE}"), moving.warnings) == (after, [])

    fork = moving.fork()
    assert fork.run("a", f"{enter}; {commit('fork')}; git log --format=%s") == ["fork", "two", "one", "app"]
    assert (moving.run("a", f"{enter}; {STATE}"), fork.warnings) == (after, ["git_state"])


def test_evicted_worktree_returns_and_stale_locks_do_not(moving):
    moving.run("a", "touch $(git rev-parse --git-path index.lock --git-path refs/heads/oah/ses_1.lock)")
    before = moving.run("a", f"{commit('one')}; touch staged; git add staged; {STATE}")
    assert moving.evict("a")
    assert (moving.run("a", STATE), moving.warnings) == (before, [])


def test_submodule_is_checked_out_and_moves_with_its_commits(moving, tmp_path):
    shell(tmp_path, f"git init -q lib; cd lib; {commit('code')}")
    shell(
        tmp_path / "a" / "repo", f"git submodule -q add {tmp_path}/lib 'my lib'; git commit -qm lib; rm -rf ../../lib"
    )
    state = f"{STATE}; git submodule status; cd 'my lib'; git remote get-url origin; {STATE}"
    before = moving.run("a", f"(cd 'my lib'; test -f code; {commit('fix')}; touch draft); {state}")
    assert (moving.run("b", state), moving.warnings) == (before, [])
    assert moving.fork().run("a", "cd 'my lib'; git log --format=%s; git status -s") == ["fix", "code", "??", "draft"]


@pytest.mark.parametrize(("change", "kept"), [(":", False), (commit("fix"), True)])
def test_cleanup_keeps_a_worktree_whose_submodule_has_new_commits(moving, tmp_path, change, kept):
    shell(tmp_path / "a" / "repo", f"git submodule -q add {tmp_path}/b/repo lib; git commit -qm lib")
    moving.run("a", f"(cd lib; {change}); git commit -qam update --allow-empty")
    reason = worktree.GitWorktrees().remove(Path(moving.place.cwd))
    assert ("submodules" in (reason or ""), Path(moving.place.cwd).exists()) == (kept, kept)


def test_submodule_that_the_repository_lacks_is_reported(moving, tmp_path):
    shell(
        tmp_path / "a" / "repo",
        f"git submodule -q add {tmp_path}/b/repo lib; git commit -qm lib; git clone -q . ../../c/repo",
    )
    assert (moving.run("c", "ls lib"), moving.warnings) == ([], ["git_state"])


@pytest.mark.system
def test_lfs_content_is_checked_out_and_moves(moving, tmp_path):
    shell(tmp_path / "b" / "repo", "git lfs install --local")
    shell(tmp_path / "a" / "repo", f"git lfs install --local; git lfs track '*.csv'; git add .; {commit('a.csv')}")
    assert moving.run("a", f"cat a.csv; git status -s; {commit('b.csv')}") == ["a.csv"]
    assert moving.warnings == []
    assert moving.run("b", "rm b.csv; git checkout -q b.csv; cat *.csv; git status -s") == ["a.csv", "b.csv"]


def test_submodule_works_while_the_sandbox_has_moved_the_worktree(moving, tmp_path):
    shell(tmp_path / "a" / "repo", f"git submodule -q add {tmp_path}/b/repo vendor/lib; git commit -qm lib")
    moving.run("a", "touch vendor/lib/draft")
    pin = Pin(str(tmp_path / "a"), "ses_1")
    try:
        pin.gather([moving.place.cwd], [])
        assert moving.work("git status -s; git -C vendor/lib status -s") == ["?", "vendor/lib", "??", "draft"]
    finally:
        pin.release()


@pytest.mark.parametrize(("listed", "copied"), [("*.env draft app", ["./-a/b.env", "./.env"]), ("missing", [])])
def test_worktree_gets_the_ignored_files_in_worktreeinclude(moving, tmp_path, listed, copied):
    repository = tmp_path / "a" / "repo"
    shell(repository, "printf '*.env\\n*.log\\n' > .gitignore; git add .; git commit -qm ignore; echo edit > app")
    shell(repository, "mkdir ./-a .oah; touch .env ./-a/b.env .oah/c.env other.log draft")
    (repository / ".worktreeinclude").write_text(listed.replace(" ", "\r\n"))
    found = moving.run("a", "git status -s; find . -name '*.env' -o -name '*.log' | sort")
    assert (found, moving.warnings) == (copied, [])


def test_worktreeinclude_covers_files_that_the_user_ignores_globally(moving, tmp_path, monkeypatch):
    shell(tmp_path, "mkdir -p config/git; echo .envrc > config/git/ignore; touch a/repo/.envrc a/repo/draft")
    (tmp_path / "a/repo/.worktreeinclude").write_bytes(b".envrc\rdraft\r")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    assert (moving.run("a", "LC_ALL=C ls -A"), moving.warnings) == ([".envrc", ".git", "app"], [])
