"""Tests for resolving worker secrets."""

from pathlib import Path

import pytest

from oah.adapters.system.secrets import MAX_BYTES, WorkerSecrets, pop_env_secrets
from oah.core.model.ids import WorkspaceId
from oah.core.policy.access import admission
from oah.errors import AgentError, InvalidRequest

WS = WorkspaceId("ws_1")


def test_secrets_are_removed_from_environment() -> None:
    environment = {"OAH_SECRET_A": "x", "OAH_SECRET_": "y", "PATH": "/bin"}
    assert pop_env_secrets(environment) == {"A": "x"}
    assert environment == {"OAH_SECRET_": "y", "PATH": "/bin"}
    secrets = WorkerSecrets(None, {"A": "x"})
    assert (secrets.get_secret("A", WS), secrets.get_secret("B", WS)) == ("x", None)


def test_precedence_is_workspace_file_global_file_environment(tmp_path: Path) -> None:
    secrets = WorkerSecrets(tmp_path, {"A": "told", "B": "told"})
    (tmp_path / "A").write_text("everybody\n")
    (tmp_path / "ws_1").mkdir()
    assert secrets.get_secret("A", WS) == "everybody"
    (tmp_path / "ws_1" / "A").write_text("two\nlines\n\n")
    assert secrets.get_secret("A", WS) == "two\nlines\n", "a multi-line value loses only its last newline"
    assert secrets.get_secret("A", WorkspaceId("ws_2")) == "everybody"
    assert secrets.get_secret("B", WS) == "told"
    (tmp_path / "ws_1" / "A").write_text("replaced")
    assert secrets.get_secret("A", WS) == "replaced"


def test_unsafe_names_and_oversized_files_yield_no_secret(tmp_path: Path) -> None:
    (tmp_path / "outside").write_text("x")
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "big").write_bytes(b"x" * (MAX_BYTES + 1))
    secrets = WorkerSecrets(tmp_path / "in")
    for name in ("../outside", "", "/etc/passwd", "a/b", ".", "..", "big", "ws_1"):
        assert secrets.get_secret(name, WS) is None
    assert secrets.get_secret("outside", WorkspaceId("..")) is None


@pytest.mark.parametrize("value", [{"secret": "../A"}, {"secret": ""}, {"other": "A"}, {"secret": "A", "x": "y"}, {}])
def test_invalid_secret_reference_is_rejected(value: dict[str, str]) -> None:
    with pytest.raises(InvalidRequest) as error:
        admission.validate_environment({"A": value}, admission.AdmissionRules())
    assert error.value.code == "invalid_secret_name"


def test_valid_secret_reference_is_accepted() -> None:
    env = {"A": {"secret": "TOKEN"}, "B": "text"}
    assert admission.validate_environment(env, admission.AdmissionRules()) == env


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_token_is_read_without_encoding_marks_and_whitespace(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "A").write_bytes("token \r\n\r\n".encode(encoding))
    secrets = WorkerSecrets(tmp_path, {"B": "token\n"})
    assert secrets.get_secret("A", WS) == secrets.get_secret("B", WS) == "token"


@pytest.mark.parametrize(("name", "expected"), [("team", "own"), ("default", "global"), ("ws_" + "0" * 26, "global")])
def test_workspace_name_selects_a_directory_unless_it_could_be_an_id(tmp_path: Path, name: str, expected: str) -> None:
    (tmp_path / name).mkdir()
    (tmp_path / name / "A").write_text("own")
    assert WorkerSecrets(tmp_path, {"A": "global"}, workspace_name=lambda _: name).get_secret("A", WS) == expected


@pytest.mark.parametrize("name", [WS, "team"])
def test_workspace_directory_without_access_does_not_fall_back(tmp_path: Path, name: str) -> None:
    (tmp_path / name).mkdir()
    (tmp_path / name / "A").write_text("own")
    (tmp_path / name).chmod(0)
    secrets = WorkerSecrets(tmp_path, {"A": "global"}, workspace_name={WS: "team", "default": "default"}.get)
    assert secrets.get_secret("A", "default") == "global"
    try:
        assert secrets.get_secret("A", WS) == "own"  # Root can read it.
    except AgentError as error:
        assert "Permission denied" in error.message  # noqa: PT017 - either result is right


def test_unreadable_secret_does_not_fall_back(tmp_path: Path) -> None:
    (tmp_path / "A").write_bytes(b"caf\xe9")
    with pytest.raises(AgentError, match="secret A: the file, line 1: the text is not valid UTF-8"):
        WorkerSecrets(tmp_path, {"A": "global"}).get_secret("A", WS)
