"""Test which failed starts prove that a worker is broken."""

import pytest

from oah.bootstrap.sessions.start_check import StartCheck
from oah.core.dialogue.config.profile import profile_from_table


def install(path, status):
    path.write_text(f"#!/bin/sh\nexit {status}\n")
    path.chmod(0o755)


@pytest.mark.parametrize(
    ("status", "tables", "is_broken"),
    [(None, {}, True), (127, {}, True), (1, {}, False), (1, {"check": {"env": {"KEY": "{key}"}}}, True)],
    ids=["removed", "cannot run", "may need a session's settings", "fails with complete settings"],
)
def test_program_that_does_not_start(tmp_path, status, tables, is_broken):
    if status is not None:
        install(tmp_path / "coder", status)
    profile = profile_from_table({"name": "coder", "kind": "acp", "argv": ["coder"], **tables}, source="test")
    assert bool(StartCheck({"coder": profile}, f"{tmp_path}:/usr/bin:/bin")("coder", "agent_not_ready")) is is_broken


def test_git_counts_only_on_a_worker_that_had_it(tmp_path):
    without_git = StartCheck({"coder": None}, str(tmp_path))
    install(tmp_path / "git", 0)
    check = StartCheck({"coder": None}, str(tmp_path))
    assert check("coder", "repository_failed") is None
    install(tmp_path / "git", 127)
    assert "status 127" in check("coder", "repository_failed")
    assert without_git("coder", "repository_failed") is None
