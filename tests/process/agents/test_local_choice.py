"""The driver that `oah exec` chooses for a program on this machine."""

import pytest

from oah.cli.commands.start.local_profiles import InstalledAgents

pytestmark = pytest.mark.expensive

PROGRAM = """#!/bin/sh
[ "$1" = --version ] && echo "%s (Claude Code)" && exit
printf x >> "$0.starts"
echo "unknown option --input-format" >&2
exit 2
"""


@pytest.fixture
def choose(tmp_path, monkeypatch):
    def run(version, *others):
        for name in ("claude", *others):
            (tmp_path / name).write_text(PROGRAM % version)
            (tmp_path / name).chmod(0o755)
        agents = InstalledAgents(tmp_path)
        return agents.choose(agents.list_programs(""), local=True)

    monkeypatch.setenv("OAH_WORKER__PATH", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    return run


def test_tested_version_is_driven_directly_without_a_check(choose, capsys):
    assert (choose("2.1.361", "claude-agent-acp"), capsys.readouterr().err) == ("claude-code-direct", "")


@pytest.mark.parametrize(("others", "agent"), [(["claude-agent-acp"], "claude-code-acp"), ([], "claude-code")])
def test_old_version_gets_the_next_driver(choose, capsys, others, agent):
    assert choose("2.1.20", *others) == agent
    assert "not using claude-code-direct: version 2.1.20 is older than" in capsys.readouterr().err


def test_new_version_that_fails_its_check_gets_the_next_driver_and_is_checked_once(choose, capsys, tmp_path):
    for _ in range(2):
        assert choose("3.0.0") == "claude-code"
        assert "unknown option --input-format" in capsys.readouterr().err
    assert (tmp_path / "claude.starts").read_text() == "x"


@pytest.mark.parametrize("name", ["claude-code-acp", "claude-code"])
def test_users_own_profile_is_not_superseded(choose, tmp_path, name):
    (tmp_path / "agents.d").mkdir()
    (tmp_path / f"agents.d/{name}.toml").write_text(f'like = "{name}"\nrecommended = {str("acp" in name).lower()}')
    assert choose("2.1.361", *["claude-agent-acp"] * ("acp" in name)) == name


def test_exported_key_decides_before_another_programs_address(choose, monkeypatch):
    monkeypatch.delenv("OPENAI_API_KEY", raising=False)
    monkeypatch.setenv("ANTHROPIC_API_KEY", "dummy-key")
    monkeypatch.setenv("OPENAI_BASE_URL", "http://127.0.0.1:9/v1")
    assert choose("2.1.361", "codex") == "claude-code-direct"
