"""Test which clones give their git filters the repository's variables."""

import pytest

from oah.adapters.git import filter_environment
from oah.adapters.git.user_config import UserGitConfig, configure_home
from oah.adapters.homes.workdir.agent_user import AgentUser


@pytest.mark.parametrize(
    ("file", "text", "gets_variables"),
    [
        ("top/.git/config", '[filter "lfs"]\n\tclean = git-lfs clean\n', False),
        ("top/.git/config", '[filter "sops"]\n\tclean = encrypt\n', True),
        ("top/.git/config", "[include]\n\tpath = ../.gitconfig\n", True),
        ("home/.gitconfig", '[filter "strip"]\n', True),
        ("system", '[filter "strip"]\n', True),
    ],
)
def test_only_a_clone_that_may_have_a_filter_gets_variables(tmp_path, monkeypatch, file, text, gets_variables):
    monkeypatch.setattr(filter_environment, "_SYSTEM_FILE", tmp_path / "system")
    (tmp_path / "top/.git").mkdir(parents=True)
    configure_home(tmp_path / "home", UserGitConfig(b"", {}), AgentUser())
    with (tmp_path / file).open("a") as config:
        config.write(text)
    found = filter_environment.build_filter_environment(
        lambda: {"KEY": "k", "PATH": "/own"},
        top=tmp_path / "top",
        home=tmp_path / "home",
        user=AgentUser(),
        search_path="/bin",
    )
    assert found == ({"KEY": "k", "OAH_FILTER_PATH": "/own:/bin"} if gets_variables else {})
