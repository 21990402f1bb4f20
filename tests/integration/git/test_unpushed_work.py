"""Test that `oah exec --repo --branch` notices work that the git server lacks."""

from unittest.mock import Mock

import pytest

from oah.cli.commands.start import exec_session
from oah.errors import Conflict
from tests.support.samples.git_repos import create_repository, git

URL = "https://git.example/team/shop.git"
COMMIT = "git commit -q --allow-empty -m work"
PUSH = "git push -q origin HEAD"
UNPUSHED = "has 1 commit that origin lacks"


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    """A checkout on the new branch `discounts`. Its remote has the URL of a server, for which a script answers."""
    repo = create_repository(tmp_path / "repo", {"a": b"1\n"})
    git(tmp_path, "init", "-q", "--bare", "team/shop.git")
    git(repo, "config", "core.sshCommand", f"""sh -c 'cd {tmp_path} && eval "$2"' ssh""")
    git(repo, "config", "ssh.variant", "simple")
    git(repo, "remote", "add", "origin", "git@git.example:team/shop.git")
    git(repo, *PUSH.split()[1:])
    git(repo, "switch", "-qc", "discounts")
    monkeypatch.chdir(repo)
    return repo


def hand_off(**repository):
    client = Mock(**{"repositories.return_value": [{"name": "shop", "url": URL}]})
    exec_session._check_hand_off(client, {"name": "shop", "branch": "discounts"} | repository, None)


@pytest.mark.parametrize(
    ("commands", "repository", "message"),
    [
        ([], {}, None),
        ([COMMIT], {}, UNPUSHED),
        ([COMMIT], {"name": None, "url": URL}, UNPUSHED),
        ([COMMIT, PUSH], {}, None),
        ([COMMIT, PUSH, COMMIT, "git switch -q --detach"], {}, UNPUSHED),
        ([COMMIT, PUSH, "git update-ref -d refs/remotes/origin/discounts"], {}, None),
        ([COMMIT], {"branch": "new"}, None),
        ([COMMIT], {"name": "unknown"}, None),
        ([COMMIT], {"url": "https://git.example/team/other"}, None),
        (["git mv a b"], {}, "uncommitted changes"),
        (["git switch -q --detach", "git mv a b"], {}, None),
    ],
)
def test_unpushed_commits_are_refused_and_edits_get_a_warning(checkout, capsys, commands, repository, message):
    for command in commands:
        git(checkout, *command.split()[1:])
    if message == UNPUSHED:
        with pytest.raises(Conflict, match=UNPUSHED) as refused:
            hand_off(**repository)
        assert refused.value.hint.endswith("git push -u origin discounts")
    else:
        hand_off(**repository)
        warnings = capsys.readouterr().err
        assert message in warnings if message else not warnings
