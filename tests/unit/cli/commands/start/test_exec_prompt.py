"""Only a prompt that a person has typed in full may expand its paths."""

import pytest

from oah.cli.commands.start.exec_prompt import TEXT_NOTICE, ExecPrompt


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "spec.txt").touch()
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("own", "piped", "is_typed", "is_own_server", "is_allowed", "notice"),
    [
        ("see @spec.txt", "", True, True, True, None),
        ("see @spec.txt", "\n", True, True, True, None),
        ("see @spec.txt", "", True, False, True, TEXT_NOTICE),
        ("see @spec.txt", "diff", True, True, False, TEXT_NOTICE),
        ("see @spec.txt", "", False, True, False, TEXT_NOTICE),
        ("use @dataclass", "", False, True, False, None),
        ("review", "see @spec.txt", False, True, False, None),
    ],
)
def test_paths_expand_or_get_a_notice(own, piped, is_typed, is_own_server, is_allowed, notice):
    allowed = []
    prompt = ExecPrompt(own=own, piped=piped, is_typed=is_typed, is_command=False)
    assert prompt.allow_paths(lambda text: allowed.append(text) or is_own_server) == notice
    assert allowed == ([prompt.text] if is_allowed else [])


@pytest.mark.parametrize(("is_command", "piped"), [(True, "\\@spec.txt @dataclass"), (False, "@spec.txt @dataclass")])
def test_piped_paths_are_escaped_only_in_a_command(is_command, piped):
    prompt = ExecPrompt(own="/review @spec.txt", piped="@spec.txt @dataclass", is_typed=False, is_command=is_command)
    assert prompt.text == f"/review @spec.txt\n\n{piped}"
