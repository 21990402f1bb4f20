"""Test `oah exec`, steps, usage, budgets, diffs and files through real processes."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.adapters.embedded.private import stop_if_unused
from oah.cli.main import oah
from oah.errors import InvalidRequest, NotFound
from oah.testing.fleet import Fleet
from tests.support.agents import acp_agent
from tests.support.plugins.warm import warm
from tests.support.samples.git_repos import create_repository, git
from tests.support.servers.servers_redis import RealServer, valkey_binary

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

TOKENS = [
    "respond",
    {"result": {"stopReason": "end_turn", "usage": {"inputTokens": 10, "outputTokens": 5, "totalTokens": 15}}},
]
USAGE = {"input_tokens": 10, "output_tokens": 5, "cached_tokens": None, "cost_usd": None}
TOOL = ["update", {"sessionUpdate": "tool_call", "toolCallId": "t", "title": "build", "status": "in_progress"}]


@pytest.fixture(scope="module")
def fleet(tmp_path_factory) -> Iterator[Fleet]:
    root = Path(tempfile.mkdtemp(prefix="oah-t-", dir="/tmp"))
    (root / "agents.d").mkdir()
    argv = json.dumps([sys.executable, "-I", acp_agent.__file__])
    (root / "agents.d/coder.toml").write_text(f'name = "coder"\nkind = "acp"\nargv = {argv}\n')
    env = {
        "OAH_WORKER__REPOSITORIES": str(tmp_path_factory.getbasetemp()),
        "OAH_WORKER__PROFILES": "coder,shell,python",
    }
    try:
        with Fleet(root, workers=1, lease_seconds=30, env=env, starter=warm()) as started:
            yield started
    finally:
        stop_if_unused(root)
        shutil.rmtree(root, ignore_errors=True)


@pytest.fixture
def repo(tmp_path, monkeypatch) -> Path:
    monkeypatch.chdir(create_repository(tmp_path / "repo", {"a.txt": b"one\n"}))
    return tmp_path / "repo"


def cli(fleet: Fleet, *arguments: str, code: int = 0, stdin: bytes | None = None):
    result = CliRunner().invoke(oah, arguments, env={"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}, input=stdin)
    assert result.exit_code == code, result.output
    return result


def start_exec(fleet: Fleet, *script: list) -> subprocess.Popen[str]:
    """Start `oah exec` as a process, with the signal handlers that it has in a terminal, even under `nohup`."""
    handlers = "signal.signal(signal.SIGINT, signal.default_int_handler); signal.signal(signal.SIGHUP, signal.SIG_DFL)"
    main = f"import signal, oah.cli.main as m; {handlers}; m.main()"
    argv = [sys.executable, "-c", main, "exec", "--agent", "coder", json.dumps(script)]
    env = {**os.environ, "OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
    return subprocess.Popen(argv, env=env, text=True, **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE))


def run(fleet: Fleet, session: str, text: str, **options) -> dict:
    ended = fleet.client.wait(fleet.client.submit(session, text, **options), timeout=90)
    return {**ended, **fleet.client.result(ended["id"])}


def test_exec_prints_reply_diff_and_tokens(fleet, repo):
    script = [TOOL, ["shell", "echo two > a.txt; echo new > b.txt"], ["say", "**done**"], TOKENS]
    result = cli(fleet, "exec", "--agent", "coder", json.dumps(script))
    assert result.stdout == "**done**\n"
    for expected in ("-one\n+two\n", "2 files changed, +2 -1", "tokens: 10 input, 5 output"):
        assert expected in result.stderr

    (ended,) = fleet.client.runs(limit=1)
    session = fleet.client.session(ended["session_id"])
    assert (ended["usage"], ended["result_source"], session["usage"]) == (USAGE, "acp", USAGE)
    assert (session["state"], session["directory"], session["branch"]) == ("closed", str(repo), "main")
    git(repo, "apply", "--reverse", stdin=cli(fleet, "run", "diff", ended["id"]).stdout_bytes)
    assert git(repo, "status", "--porcelain") == ""


def test_exec_fails_with_the_provider_error(fleet, repo):
    script = [["respond", {"error": {"code": 401, "message": "Invalid API key"}}]]
    result = cli(fleet, "exec", "--agent", "coder", json.dumps(script), code=1)
    assert "provider_authentication" in result.stderr and "Invalid API key" in result.stderr
    requeued = fleet.client.requeue(fleet.client.runs(limit=1)[0])
    assert fleet.client.wait(requeued, timeout=90)["status"] == "failed"


def test_exec_shows_and_answers_an_announced_question(fleet, repo):
    script = "from oah.client import OwnRun\nOwnRun().wait('May I push?')\nprint('got', input())"
    command = [Path(sys.executable).with_name("oah"), "exec", "--agent", "python", script]
    env = {"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
    done = subprocess.run(command, env=env, input="to main\n", capture_output=True, text=True, timeout=90)
    assert "May I push?" in done.stderr
    assert "got to main" in done.stdout


def test_exec_reads_answers_and_records_a_denied_tool(fleet, repo):
    with start_exec(fleet, ["ask", "ls"], ["ask", "rm"]) as process:
        reply, progress = process.communicate("9\nyes\nno\n", timeout=90)
    assert process.returncode == 0 and reply.replace("\n", "").endswith("reject_once"), progress
    steps = fleet.client.steps(fleet.client.runs(limit=1)[0])
    assert [step["outcome"] for step in steps if step["kind"] == "tool"] == ["completed", "denied"]


def test_unsupported_options_are_refused_at_submit(fleet):
    with pytest.raises(InvalidRequest, match="does not support model"):
        fleet.client.create_session("shell", model="large")
    with pytest.raises(InvalidRequest, match="does not support output_schema"):
        fleet.client.submit(fleet.client.create_session("shell"), "true", output_schema={"type": "object"})


def test_exec_yes_approves_once(fleet, repo):
    result = cli(fleet, "exec", "--agent", "coder", "--yes", "--json", json.dumps([["ask", "ls"]]))
    assert json.loads(result.stdout).items() >= {"output": "allow_once", "patch": ""}.items()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_interrupting_exec_cancels_the_run_and_shows_its_changes(fleet, repo, number):
    with start_exec(fleet, ["shell", "echo half > b.txt"], ["say", "working\n"], ["wait"]) as process:
        assert any("working" in line for line in process.stderr)
        process.send_signal(number)
        _, progress = process.communicate(timeout=90)
    assert (process.returncode, fleet.client.runs(limit=1)[0]["status"]) == (130, "cancelled")
    assert "+half" in progress


def test_hung_tool_call_reaches_the_step_timeout(fleet):
    session = fleet.client.create_session("coder")["id"]
    run(fleet, session, "warm up")
    ended = run(fleet, session, json.dumps([TOOL, ["wait"]]), step_timeout=3)
    assert (ended["status"], ended["error"]["code"]) == ("timed_out", "step_timeout")
    assert [step["outcome"] for step in fleet.client.steps(ended) if step["kind"] == "tool"] == ["timed_out"]
    with pytest.raises(NotFound, match="git repository"):
        fleet.client.diff(ended)


def test_budget_holds_only_its_workspace_until_it_is_raised(fleet):
    client, prompt = fleet.client, json.dumps([["say", "ok"], TOKENS])
    client.create_workspace("team")
    cli(fleet, "workspace", "budget", "team", "--period", "month", code=2)
    cli(fleet, "workspace", "budget", "team", "--max-tokens", "15")
    session = client.create_session("coder", workspace="team")["id"]
    run(fleet, session, prompt)
    held = client.submit(session, prompt)
    assert run(fleet, client.create_session("shell")["id"], "true")["status"] == "completed"
    assert client.run(held)["wait_reason"]["code"] == "budget_exhausted"
    assert client.usage("team")["agents"] == {"coder": USAGE}
    assert "15 of 15 tokens per month; new runs wait" in cli(fleet, "usage", "--since", "7d").stdout

    cli(fleet, "workspace", "budget", "team", "--max-tokens", "100")
    assert client.wait(held, timeout=90)["status"] == "completed"
    assert cli(fleet, "workspace", "budget", "team", "--remove").stdout == "no budget\n"


def test_worktree_session_commits_and_each_run_has_its_own_diff(fleet, repo):
    session = cli(fleet, "session", "create", "--agent", "shell", "--worktree", str(repo)).stdout.strip()
    fleet.client.upload_file(session, "input.txt", "uploaded\n")
    first = run(fleet, session, "cp input.txt b.txt && git add b.txt && git commit -qm work")
    second = run(fleet, session, "rm a.txt")
    assert git(repo, "log", "-1", "--format=%an %s", fleet.client.session(session)["branch"]) == "OAH agent work\n"
    stats = [git(repo, "apply", "--numstat", stdin=fleet.client.diff(each)) for each in (first, second)]
    assert stats == ["1\t0\tb.txt\n", "0\t1\ta.txt\n"]


def test_files_round_trip_before_and_after_the_first_run(fleet, repo):
    client, data = fleet.client, bytes(range(256)) * 5000
    session = client.create_session("shell")["id"]
    assert client.files(session) == []
    (repo / "in/deep").mkdir(parents=True)
    (repo / "in/deep/ü #1?.bin").write_bytes(data)
    cli(fleet, "session", "upload", session, "in")
    assert client.files(session, "in") == [{"name": "deep", "type": "directory", "size": None, "pending": True}]
    assert client.download_file(session, "in/deep/ü #1?.bin") == data
    assert run(fleet, session, "mv in out")["status"] == "completed"

    assert client.upload_file(session, "out/later", data)["pending"] is False
    cli(fleet, "session", "upload", session, "-", "out/empty", stdin=b"")
    cli(fleet, "session", "download", session, "out")
    assert [(repo / "out" / name).read_bytes() for name in ("deep/ü #1?.bin", "later", "empty")] == [data, data, b""]
    assert "--force" in cli(fleet, "session", "download", session, "out/later", "a.txt", code=4).stderr
    cli(fleet, "session", "download", session, "in", code=3)
    cli(fleet, "session", "download", session, "../../admin.key", code=2)


def test_upload_that_cannot_be_written_fails_the_run_and_is_kept(fleet, repo):
    session = fleet.client.create_session("shell", cwd=str(repo))["id"]
    fleet.client.upload_file(session, "a.txt/below", "x")
    assert run(fleet, session, "true")["error"]["code"] == "upload_failed"
    assert cli(fleet, "session", "discard-uploads", session).stdout == "1 discarded\n"
    assert run(fleet, session, "true")["status"] == "completed"


@pytest.fixture
def redis_url() -> Iterator[str]:
    server = RealServer("valkey", valkey_binary())
    server.start()
    yield server.url
    server.remove()


def test_files_and_diffs_outlive_a_worker_that_shares_no_disk(redis_url, start_fleet, short_tmp):
    disk = short_tmp / "w"
    env = {"OAH_BLOBS_URL": "database://", "OAH_HOMES_MODE": "archived", "OAH_WORKER__PROFILES": "shell"}
    own = {"worker-1": {"OAH_DATA_DIR": str(disk)}}
    fleet = start_fleet(workers=1, lease_seconds=30, redis_url=redis_url, env=env, own=own)
    client = fleet.client
    session = client.create_session("shell")["id"]
    run(fleet, session, "git init -q")
    client.upload_file(session, "make.sh", "echo made > result", executable=True)
    ended = run(fleet, session, "./make.sh")
    assert client.download_file(session, "result") == (disk / "work" / session / "result").read_bytes()

    fleet.kill(0, signal.SIGTERM, reap=60)
    shutil.rmtree(disk)
    assert client.download_file(session, "result") == b"made\n"
    assert [entry["name"] for entry in client.files(session)] == [".git", "make.sh", "result"]
    assert b"+made" in client.diff(ended)
