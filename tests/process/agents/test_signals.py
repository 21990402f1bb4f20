"""Test the screen driver and the update check with a small program that keeps a transcript."""

import fcntl
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.mock_model import mock_model
from oah.bootstrap.sessions.agent_check import AgentCheckOptions, run_agent_check
from oah.bootstrap.sessions.program_gate import ProgramGate
from oah.core.dialogue.config.profile import Profile
from oah.runtime.project_data import projects_directory
from oah.testing.fleet import Fleet
from oah.worker.profile_checks import PENDING
from tests.support.harnesses.terminals import bench
from tests.support.plugins.warm import warm
from tests.support.samples.profiles import parse_profile

pytestmark = pytest.mark.expensive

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


def find_fault(profile: Profile, directory: Path) -> str | None:
    return ProgramGate(path=str(directory), data_dir=directory).find_fault(profile)


@pytest.mark.journey
def test_new_version_that_behaves_is_served_and_checked_once(tmp_path: Path) -> None:
    profile = install(tmp_path)
    assert [find_fault(profile, tmp_path) for _ in range(2)] == [None, None]
    assert (tmp_path / "logger-agent.starts").read_text() == "x"


def test_projects_of_one_user_share_a_check(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    profile = install(tmp_path)
    for project in ("first", "second"):
        assert ProgramGate(path=str(tmp_path), data_dir=projects_directory() / project).find_fault(profile) is None
    assert (tmp_path / "logger-agent.starts").read_text() == "x"


def test_new_version_that_hides_provider_errors_is_withdrawn(tmp_path: Path) -> None:
    profile = install(tmp_path, "record.setdefault('reply', str(record.pop('status', '')))")
    assert "a provider error counted as success" in find_fault(profile, tmp_path)


@pytest.mark.parametrize(
    ("change", "status", "reply"),
    [("record = {}", "failed", ""), ("record = {}; print('on screen')", "completed", "on screen")],
)
def test_unreadable_log_falls_back_to_the_screen_or_fails(tmp_path: Path, change: str, status: str, reply: str) -> None:
    options = AgentCheckOptions(path=str(tmp_path), timeout=timedelta(seconds=60))
    report = run_agent_check(install(tmp_path, change), options)
    assert [(turn["status"], turn["reply"]) for turn in report.turns] == [(status, reply)]
    assert report.wrong_result


@pytest.mark.release
def test_program_that_looks_idle_before_its_reply_gets_more_time(tmp_path: Path) -> None:
    log_prompt = "print(json.dumps({'user': record.pop('user')}), file=open(os.path.expanduser('~/log.jsonl'), 'a'))"
    install(tmp_path, f"{log_prompt}; print('you> ', end='', flush=True); __import__('time').sleep(4); print()")
    (tmp_path / "logger.toml").write_text(PROFILE.replace("unseen_seconds = 1", "unseen_seconds = 3"))
    with bench(tmp_path, profiles=tmp_path) as harness, mock_model() as model:
        agent = harness.open("logger", env={"PATH": str(tmp_path), "MODEL_URL": model.url})
        result = harness.turn(agent, "hi [[say:Late.]]")
        harness.close_agents()
    assert (result.status, result.output) == ("completed", "Late.")


@pytest.mark.parametrize(("change", "source"), [("pass", "transcript"), ("record = {}; print('Yes.')", "screen")])
def test_log_is_read_in_the_sessions_own_home_or_reported_missing(tmp_path: Path, change: str, source: str) -> None:
    install(tmp_path, change)
    (tmp_path / "logger.toml").write_text(PROFILE)
    (tmp_path / "own").mkdir()
    with bench(tmp_path, profiles=tmp_path) as harness, mock_model() as model:
        env = {"PATH": str(tmp_path), "MODEL_URL": model.url, "HOME": str(tmp_path / "own")}
        result = harness.turn(harness.open("logger", env=env), "hi [[say:Yes.]]")
        harness.close_agents()
    assert (result.output, result.source) == ("Yes.", source)
    assert ("no record of this turn" in str(result.warnings)) == (source == "screen")


@pytest.mark.release
def test_pending_check_delays_only_the_runs_of_its_profile(tmp_path: Path) -> None:
    install(tmp_path)
    data = tmp_path / "d"
    for directory in ("agents.d", "checked-programs"):
        (data / directory).mkdir(parents=True)
    (data / "agents.d" / "logger.toml").write_text(PROFILE)
    env = {"OAH_WORKER__PATH": f"{tmp_path}:/usr/bin:/bin", "OAH_WORKER__CHECK_PROFILES": "version"}
    with (data / "checked-programs" / "logger.lock").open("w") as other_worker, mock_model() as model:
        fcntl.flock(other_worker, fcntl.LOCK_EX)
        with Fleet(data, workers=1, lease_seconds=30, env=env, starter=warm()) as fleet:
            client = fleet.client
            session = client.create_session("logger", env={"MODEL_URL": model.url})
            held = client.submit(session["id"], "hi [[say:Checked.]]")["id"]
            other = client.submit(client.create_session("exec")["id"], "true")["id"]
            assert client.wait(other, timeout=60)["status"] == "completed"
            assert client.run(held)["wait_reason"]["withdrawn"] == {PENDING: 1}
            fcntl.flock(other_worker, fcntl.LOCK_UN)
            client.wait(held, timeout=90)
            assert client.output(held) == "Checked."


def test_prompt_wider_than_the_terminal_is_submitted(tmp_path: Path) -> None:
    install(tmp_path)
    (tmp_path / "logger.toml").write_text(PROFILE)
    with bench(tmp_path, profiles=tmp_path) as harness, mock_model() as model:
        agent = harness.open("logger", env={"PATH": str(tmp_path), "MODEL_URL": model.url})
        result = harness.turn(agent, f"{list(range(100))} [[say:Read.]]")
        harness.close_agents()
    assert (result.status, result.output) == ("completed", "Read.")
