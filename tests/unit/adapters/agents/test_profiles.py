"""Tests for loading users' profile files."""

from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.agents.profiles import read_catalogue, read_profile


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_windows_file_with_loose_spelling_loads(tmp_path: Path, encoding: str) -> None:
    text = 'Kind = "Command"\nargv = ["X"]\n[env]\nMODE = "Fast"\n[retry]\ninitial-seconds = "2min"\n'
    (tmp_path / "Mine.toml").write_text(text, encoding, newline="\r\n")
    profile = read_profile(tmp_path / "Mine.toml")
    assert (profile.name, profile.kind, profile.argv, profile.env) == ("mine", "command", ("X",), {"MODE": "Fast"})
    assert profile.retry.initial == timedelta(minutes=2)


@pytest.mark.parametrize(
    ("rest", "cause"),
    [
        (b"argv = ", "Invalid value"),
        (b"# caf\xe9", "line 3: the text is not valid UTF-8"),
        (b'[[answers]]\naction = "allow"\nmatches = "("', "("),
        (b'[[answers]]\naction = ["allow"]', "codex answer rule 1: action must be one of"),
    ],
)
def test_invalid_file_disables_only_the_agent_that_it_defines(tmp_path: Path, rest: bytes, cause: str) -> None:
    (tmp_path / "strict.toml").write_bytes(b'name = "codex"\nkind = "noop"\n' + rest)
    catalogue = read_catalogue(tmp_path)
    assert set(read_catalogue().profiles) - set(catalogue.profiles) == {"codex", "codex-headless"}
    assert cause in catalogue.invalid["codex"]
    assert "strict.toml" in catalogue.warnings[0]


@pytest.mark.parametrize("kind", ["screen", "headless"])
@pytest.mark.parametrize(("table", "cause"), [("", "screen.composer.start"), ('screen.composer.start = "("', "(")])
def test_mistake_in_a_screen_table_is_found_before_a_run(tmp_path: Path, kind: str, table: str, cause: str) -> None:
    (tmp_path / "mine.toml").write_text(f'kind = "{kind}"\nargv = ["sh"]\n{table}')
    assert cause in read_catalogue(tmp_path).invalid["mine"]


@pytest.mark.parametrize(("stem", "warnings"), [("myshell", 1), ("shell", 0)])
def test_copy_that_keeps_the_original_name_produces_a_warning(tmp_path: Path, stem: str, warnings: int) -> None:
    (tmp_path / f"{stem}.toml").write_text('name = "shell"\nkind = "noop"')
    catalogue = read_catalogue(tmp_path)
    assert catalogue.profiles["shell"].kind == "noop"
    assert sum("replaces the agent 'shell'" in each for each in catalogue.warnings) == warnings
