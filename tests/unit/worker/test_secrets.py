"""Tests for resolving worker secrets."""

from __future__ import annotations

from pathlib import Path

import pytest

from oah.adapters.system.secrets import MAX_BYTES, WorkerSecrets, pop_env_secrets
from oah.core.model.ids import WorkspaceId
from oah.core.policy import admission
from oah.errors import InvalidRequest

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
    (tmp_path / "ws_1" / "A").write_text("own\n\n")
    assert secrets.get_secret("A", WS) == "own\n", "the last newline alone is no part of it"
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
        admission.validate_environment({"A": value}, admission.Rules())
    assert error.value.code == "invalid_secret_name"


def test_valid_secret_reference_is_accepted() -> None:
    env = {"A": {"secret": "TOKEN"}, "B": "text"}
    assert admission.validate_environment(env, admission.Rules()) == env
