"""The worker reads its user's git configuration without opening a session's repository."""

import os
import subprocess

import pytest

from oah.adapters.git.command import git_environment
from oah.adapters.git.user_config import read_user_config
from tests.support.samples.git_repos import create_repository, git


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / ".gitconfig"))
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    return tmp_path


def test_repository_is_not_opened(home, monkeypatch):
    (home / ".gitconfig").write_text('[core]\neol = crlf\n[includeIf "gitdir:~/"]\npath = identity\n')
    (home / "identity").write_text("[user]\nname = Test\n")
    top = create_repository(home / "shop", {})
    os.mkfifo(top / "pipe")
    git(top, "config", "include.path", "../pipe")
    monkeypatch.chdir(top)
    assert read_user_config("", lambda _: pytest.fail("no condition matters")).settings == {"core.eol": "crlf"}


@pytest.mark.parametrize(
    "condition",
    [
        "gitdir:~/work/",
        "gitdir:./work/",
        "gitdir:shop/",
        "gitdir/i:~/WORK/",
        "onbranch:main",
        "gitdir:~/other/",
        "onbranch:x",
    ],
)
def test_conditional_include_applies_as_in_git(home, condition):
    def run_in_checkout(argv):
        env = git_environment(top, os.environ["PATH"])
        return subprocess.run(argv, cwd=top, env=env, capture_output=True, check=False).stdout

    (home / ".gitconfig").write_text(f'[core]\neol = lf\n[includeIf "{condition}"]\npath = more\n')
    (home / "more").write_text("[core]\neol = crlf\n")
    top = create_repository(home / "work/shop", {})
    expected = subprocess.check_output(["git", "config", "core.eol"], cwd=top, text=True).strip()
    assert read_user_config("", run_in_checkout).settings == {"core.eol": expected}
    assert (expected == "lf") == (condition in ("gitdir:~/other/", "onbranch:x"))
