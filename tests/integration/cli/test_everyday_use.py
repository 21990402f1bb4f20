"""Test the input that users type against a real `oah-api` that also has an invalid profile and a mistyped setting."""

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pexpect
import pytest
from click.testing import CliRunner, Result

from oah.cli.main import oah
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support import eventually
from tests.support.plugins.warm import warm

pytestmark = pytest.mark.expensive


@pytest.fixture(scope="module")
def system() -> Iterator[Fleet]:
    with short_directory() as directory:
        for name, text in {
            "d/agents.d/broken.toml": "kind =",
            "s/TOK": "global",
            "s/team/TOK": "\ufeffown\r\n",
        }.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(text)
        env = {
            "OAH_SECRETS_DIR": str(directory / "s"),
            "OAH_WORKER__PROFILES": "shell,noop,pyton",
            "OAH_LIMITS__BATCH_RUNS": "2",
        }
        with Fleet(
            directory / "d", api_with_workers=True, redis_url="memory://", env=env, lease_seconds=30, starter=warm()
        ) as fleet:
            yield fleet


@pytest.fixture(autouse=True)
def _connected(system: Fleet, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OAH_API_URL", system.url)
    monkeypatch.setenv("OAH_DATA_DIR", str(system.data_dir))
    monkeypatch.delenv("OAH_API_KEY", raising=False)


def call(*args: str, stdin: str | bytes | None = None, code: int = 0, **env: str) -> Result:
    result = CliRunner().invoke(oah, args, input=stdin, env=env, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


def output(*args: str) -> str:
    return call(*args).stdout.strip()


def listed(*args: str) -> list[str]:
    return [item["id"] for item in json.loads(output(*args, "--json"))["items"]]


def new_session(*options: str) -> str:
    return output("session", "create", "--agent", "shell", *options)


def queued_run(*session_options: str) -> str:
    return output("run", "submit", new_session("--pool", "unserved", *session_options), "echo [/x] " + "long " * 30)


def terminal(*args: str) -> pexpect.spawn:
    arguments = ["-c", "from oah.cli.main import main; main()", *args]
    env = {**os.environ, "TERM": "xterm", "COLUMNS": "80"}
    return pexpect.spawn(sys.executable, arguments, env=env, timeout=90, encoding="utf-8")


def test_windows_script_runs_in_a_relative_directory(tmp_path: Path) -> None:
    script = "\ufeffmkdir -p build\r\n(cd build; pwd)\r\n"
    Path("job.sh").write_bytes(script.encode("utf-16-le"))
    session = new_session("--cwd", ".")
    for source in (["--file", "job.sh"], ["-"], [script.rstrip("\n")]):
        assert call("run", "submit", session, *source, "--wait", stdin=script.encode()).stdout == f"{tmp_path}/build\n"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["build", "job.sh"]


def test_worker_reports_invalid_and_unknown_profiles() -> None:
    [worker] = eventually(lambda: listed("worker", "list"), within=60, description="the worker registers")
    shown = output("worker", "show", worker)
    assert "broken.toml: the file, line 1: Invalid value" in shown
    assert "did you mean 'python'?" in shown
    assert "broken.toml: the file, line 1: Invalid value" in call("agent", "check", code=1).stdout


def test_secret_comes_from_the_directory_with_the_workspace_name() -> None:
    call("workspace", "create", "team")
    for workspace, expected in (("team", "[own]"), ("default", "[global]")):
        session = new_session("--workspace", workspace, "--secret", "TOK")
        assert output("run", "submit", session, 'echo "[$TOK]"', "--wait") == expected


@pytest.mark.parametrize("prefix", ["KEY=", ""])
def test_credential_passed_as_a_secret_name_is_refused(prefix: str) -> None:
    value = "sk-" + "abc123" * 8
    message = call("session", "create", "--agent", "shell", "--secret", prefix + value, code=2).stderr
    assert "looks like a credential" in message
    assert value not in message


def test_answer_rules_from_a_windows_file() -> None:
    Path("rules.json").write_text('[{"Action": "Deny", "matches": "RM"}]', "utf-8-sig")
    workspace = output("workspace", "create", "rules")
    updated = json.loads(output("workspace", "update", workspace, "--answers", "rules.json", "--json"))
    assert updated["answers"] == [{"action": "deny", "matches": "RM"}]


def test_wait_prints_the_run_id_and_the_reason() -> None:
    session = new_session()
    call("session", "pause", session)
    with terminal("run", "submit", session, "echo $((6 * 7)).", "--wait") as child:
        child.expect(r"waiting for run_\w+")
        child.expect(r"is queued .*paused")
        call("session", "resume", session)
        child.expect_exact("42.")


def test_wait_timeout_leaves_the_run_queued() -> None:
    run = queued_run()
    assert f"timed out waiting for {run}" in call("run", "wait", run, "--timeout", "100ms", code=1).stderr
    assert "the run is queued and has no result yet" in call("run", "result", run).stderr
    later = call("run", "submit", new_session(), "true", "--at", "in 1w", "--follow", "--wait-timeout", "0.1", code=1)
    assert "timed out waiting" in later.stderr


@pytest.mark.journey
def test_batch_keeps_its_order_and_reports_refused_lines() -> None:
    lines = '"echo 1"\r\n\r\n{"Prompt": "echo 2", "timeout": "5min", "class": " Background", "priority": "3"}\n'
    lines += '{"input": "x", "prioriti": 1}\n"echo 3"'
    result = call("run", "batch", "-", "--session", new_session(), "--wait", "--json", stdin=lines, code=1)
    items = json.loads(result.stdout)["items"]
    assert [(item["line"], item.get("output", "").strip()) for item in items] == [(1, "1"), (3, "2"), (4, ""), (5, "3")]
    assert "error: line 4: " in result.stderr


def test_batch_continues_after_a_refused_session() -> None:
    lines = '"echo 1"\n{"input": "echo 2", "agent": "shel"}\n"echo 3"'
    result = call("run", "batch", "-", "--agent", "shell", "--wait", "--json", stdin=lines, code=1)
    items = json.loads(result.stdout)["items"]
    assert [(item["line"], item.get("output", "").strip()) for item in items] == [(1, "1"), (2, ""), (3, "3")]
    assert "error: line 2: unknown agent 'shel' (hint: " in result.stderr


def test_batch_reports_a_mistyped_option_once() -> None:
    result = call("run", "batch", "-", "--agent", "shel", stdin='"a"\n"b"', code=2)
    assert result.stderr.count("unknown agent") == 1


def test_malformed_batch_submits_nothing() -> None:
    session = new_session()
    assert "line 2: invalid JSON" in call("run", "batch", "-", "--session", session, stdin='"a"\n{', code=2).stderr
    assert listed("run", "list", "--session", session) == []


def test_repeated_batch_returns_the_same_runs() -> None:
    Path("runs.jsonl").write_text('"a"\n"a"\n')
    command = ("run", "batch", "runs.jsonl", "--agent", "noop", "--idempotency-key", "k")
    runs = listed(*command)
    assert len(set(runs)) == 2
    assert listed(*command) == runs


def test_repeat_with_a_relative_deadline_names_the_cause() -> None:
    command = ("run", "submit", new_session(), "true", "--idempotency-key", "relative", "--deadline")
    call(*command, "1h")
    assert "relative deadline" in call(*command, "2h", code=4).stderr


@pytest.mark.journey
def test_cancel_by_filter_affects_only_matching_runs() -> None:
    chosen, other = queued_run("--label", "job=a"), queued_run("--label", "job=b")
    assert listed("run", "cancel", "--label", "job=a", "--dry-run") == [chosen]
    call("run", "cancel", "--label", "job=a", stdin="n\n", code=1)
    call("run", "cancel", "--session", "", "--yes", code=2)
    assert output("run", "cancel", "--label", "job=a", "--yes") == f"{chosen} removed"
    assert listed("run", "list", "--label", "job", "--status", "FAILED,canceled", "--agent", "shell") == [chosen]
    assert listed("run", "list", "--label", "job", "--status", "queued", "--since", "2020-01-31") == [other]
    assert listed("session", "list", "--until", "1w") == []


def test_id_lists_from_standard_input() -> None:
    runs = [queued_run(), queued_run()]
    ids = "".join(f"{run.upper()} \r\n" for run in runs).encode("utf-16")
    assert call("run", "cancel", "-", stdin=ids).stdout == "".join(f"{run} removed\n" for run in runs)
    assert call("requeue", "-", stdin=ids).stdout.count(" requeued") == 2
    assert "empty" in call("run", "cancel", "-", "--status", "queued", "--yes", stdin="\n", code=2).stderr


def test_top_fits_80_columns_and_shows_usable_ids() -> None:
    run = queued_run()
    lines = call("top", "--once", COLUMNS="80").stdout.splitlines()
    [row] = [line.split() for line in lines if line.startswith(run[-8:])]
    shown = json.loads(output("run", "show", row[0], "--json"))
    assert max(map(len, lines)) <= 80
    assert (shown["id"], row[2], row[3], row[6]) == (run, "shell", "queued", "no_worker")
    assert listed("run", "list", "--session", row[1]) == [run]


def test_top_quits_on_q() -> None:
    with terminal("top") as child:
        child.expect("pools")
        child.send("q")
        child.expect(pexpect.EOF)
        assert child.wait() == 0


def test_message_to_a_shell_produces_a_warning() -> None:
    assert "shell agent does not accept messages" in call("session", "send", new_session(), "hi").stderr


def test_mistyped_profile_produces_a_warning() -> None:
    assert "did you mean 'shell'?" in call("pause", "profile", "shel").stderr


def test_schedules_accept_any_case_and_report_truncation() -> None:
    for name, zone, expected in (("a", "utc", "UTC"), ("b", "america/new york", "America/New_York")):
        created = output("schedule", "create", name, "@daily", "x", "--agent", "noop", "-z", zone, "--paused", "--json")
        assert json.loads(created)["timezone"] == expected
    assert "--limit" in call("schedule", "list", "--limit", "1").stderr


def test_url_may_follow_the_command(system: Fleet) -> None:
    assert "default" in call("workspace", "list", "--url", system.url, OAH_API_URL="unusable").stdout


def test_key_problems_name_the_fix(tmp_path: Path) -> None:
    assert "OAH_DATA_DIR" in call("run", "list", code=4, OAH_DATA_DIR=str(tmp_path)).stderr
    assert "API key" in call("run", "list", code=2, OAH_API_KEY="é").stderr


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (["run", "submit", "ses_1", "caf\udce9"], "not UTF-8 text"),
        (["cap", "set", "all", "9" * 5000], "not a valid limit"),
        (["audit", "list", "--since", "999999d"], "100 years"),
        (["run", "list", "--status", "faild"], "did you mean 'failed'?"),
        (["run", "list", "--url", "http://me:pw@[x"], "invalid API URL 'http://me:***@[x'"),
    ],
)
def test_invalid_input_is_explained(args: list[str], message: str) -> None:
    assert message in call(*args, code=2).stderr


@pytest.mark.journey
def test_probe_uses_a_reserved_pool_without_workspace_defaults() -> None:
    call("workspace", "create", "probed")
    call("workspace", "defaults", "probed", "--cwd", "/missing", "--secret", "MISSING")
    call("pool", "reserve", "default", "probed")
    try:
        result = CliRunner().invoke(oah, ["doctor", "--probe", "--json"])
    finally:
        call("pool", "reserve", "default", "--clear")
    [finding] = [each for each in json.loads(result.stdout)["findings"] if each["check"] == "probe"]
    assert finding["level"] == "ok", finding


def test_one_command_prints_the_whole_conversation(system: Fleet) -> None:
    session = new_session()
    prompts = ["echo first", f"echo second #{' long' * 400}"]
    for prompt in prompts:
        system.client.wait(system.client.submit(session, prompt)["id"], timeout=60)
    shown = output("session", "show", session, "--conversation").splitlines()
    lines = [line for line in shown if line and not line.startswith("--- run_")]
    assert lines == [f"> {prompts[0]}", "first", f"> {prompts[1]}", "second"]
    turns = json.loads(output("session", "show", session, "--conversation", "--json"))["items"]
    assert [each["input"] for each in turns] == prompts
