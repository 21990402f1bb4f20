"""Test the screen driver and the update check with a small program that keeps a transcript."""

import sys
from datetime import timedelta
from pathlib import Path

import pytest

from oah.bootstrap.agent_check import AgentCheckOptions, run_agent_check
from oah.bootstrap.program_gate import find_unusable_programs
from oah.core.dialogue.config.profile import Profile, parse_profile

PROFILE = """
name = "logger"
kind = "screen"
argv = ["logger-agent"]
version = { argv = ["logger-agent", "--version"], known = ["1."] }
check.env = { MODEL_URL = "{url}" }
[screen]
settle_seconds = 0.2
unseen_seconds = 1
composer = { start = '^you> ?(.*)$', at_cursor = true, footer = 0 }
reply = { echo = '^you> ?(.*)$' }
[signals]
files = ["log.jsonl"]
prompt = { text = "user" }
message = { text = "reply" }
error = { when = "status", status = "status" }
end = { when = "reply" }
"""
PROGRAM = """
import json, os, sys, urllib.request
if sys.argv[1:]:
    sys.exit(print("2.0"))
open(__file__ + ".starts", "a").write("x")
while prompt := input("you> "):
    record = {"user": prompt}
    body = json.dumps({"messages": [{"role": "user", "content": prompt}]}).encode()
    try:
        record["reply"] = json.load(urllib.request.urlopen(os.environ["MODEL_URL"] + "/messages", body))
        record["reply"] = record["reply"]["content"][0]["text"]
    except urllib.error.HTTPError as error:
        record["status"] = error.code
    CHANGE
    with open(os.path.expanduser("~/log.jsonl"), "a") as log:
        print(json.dumps(record), file=log)
"""


def install(directory: Path, change: str = "pass") -> Profile:
    program = directory / "logger-agent"
    program.write_text(f"#!{sys.executable} -IS" + PROGRAM.replace("CHANGE", change))
    program.chmod(0o755)
    return parse_profile(PROFILE, source="logger.toml")


def withdrawn(profile: Profile, directory: Path) -> dict[str, str]:
    return find_unusable_programs([profile], path=str(directory), data_dir=directory, check_new_versions=True)


def test_new_version_that_behaves_is_served_and_checked_once(tmp_path: Path) -> None:
    profile = install(tmp_path)
    assert [withdrawn(profile, tmp_path) for _ in range(2)] == [{}, {}]
    assert (tmp_path / "logger-agent.starts").read_text() == "x"


def test_new_version_that_hides_provider_errors_is_withdrawn(tmp_path: Path) -> None:
    profile = install(tmp_path, "record.setdefault('reply', str(record.pop('status', '')))")
    assert "a provider error counted as success" in withdrawn(profile, tmp_path)["logger"]


@pytest.mark.parametrize(
    ("change", "status", "reply"),
    [("record = {}", "failed", ""), ("record = {}; print('on screen')", "completed", "on screen")],
)
def test_unreadable_log_falls_back_to_the_screen_or_fails(tmp_path: Path, change: str, status: str, reply: str) -> None:
    options = AgentCheckOptions(path=str(tmp_path), patience=timedelta(seconds=60))
    report = run_agent_check(install(tmp_path, change), options)
    assert [(turn["status"], turn["reply"]) for turn in report.turns] == [(status, reply)]
    assert report.wrong_result
