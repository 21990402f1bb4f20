"""A team that holds only its administrator key runs real agents on a fleet, and its secrets stay out of results."""

import base64
import json
import re
import shlex
import sqlite3
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from click.testing import CliRunner

from oah.adapters.mock_model import mock_model
from oah.bus import Caller
from oah.cli.main import oah
from oah.client import Client
from oah.errors import Forbidden
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import acp_agent
from tests.support.agents.real_agents import PROGRAMS, path
from tests.support.harnesses.bus import open_engine, send
from tests.support.mocks.receiver import receiving
from tests.support.plugins.warm import warm
from tests.support.samples.git_repos import create_repository

pytestmark = pytest.mark.timeout(900)

WAIT = 240
TOKEN = "ghp_Zq81mVx07LbT4cRw9HyK2dNf6PgJ3sAe5UoX"
ENV = {"TOKEN": {"secret": "TOKEN"}}
STARS = "*" * 30


@pytest.fixture(scope="module")
def site():
    with tempfile.TemporaryDirectory(prefix="oah-t-") as directory, mock_model() as model, receiving() as receiver:
        data = Path(directory, "d")
        (data / "agents.d").mkdir(parents=True)
        argv = json.dumps([sys.executable, "-I", acp_agent.__file__])
        (data / "agents.d/acp.toml").write_text(f'name = "acp"\nkind = "acp"\nargv = {argv}\n')
        env = {
            "PATH": path("codex"),
            "OAH_BUS__IN_CONTROLLER": "true",
            "OAH_WEBHOOKS__ALLOW_PRIVATE": "true",
            "OAH_TRACING__ENDPOINT": f"http://127.0.0.1:{receiver.port}",
        }
        with Fleet(data, lease_seconds=30, env=env, starter=warm(), ready_within=WAIT) as fleet:
            yield SimpleNamespace(fleet=fleet, model=model, receiver=receiver)


@pytest.fixture
def team(site, tmp_path):
    """A new workspace. `oah` runs a command and `ask` sends a bus request, both with its administrator's key."""
    fleet = site.fleet
    workspace = fleet.client.create_workspace(f"team-{len(fleet.client.workspaces())}")
    key = fleet.client.create_key("lead", workspace=workspace, scopes=["manage"])["secret"]

    def command(line, text=None, key=key):
        result = CliRunner().invoke(oah, shlex.split(line), text, {"OAH_API_URL": fleet.url, "OAH_API_KEY": key})
        assert result.exit_code == 0, result.output
        return result.stdout.strip()

    def ask(payload, **options):
        with open_engine(f"sqlite:///{tmp_path}/app.db") as engine:
            caller = Caller(engine, f"unix://{fleet.data_dir}/redis/redis.sock", key=key)
            caller.create_tables()
            with caller:
                return caller.wait(send(caller, engine, payload, **options).id, WAIT)

    command("secret set TOKEN", TOKEN)
    command("secret set OPENAI", "dummy-first-key")
    urls = {"OPENAI_BASE_URL": f"{site.model.url}/v1", "HTTPS_PROXY": site.model.url}
    flags = "--agent codex --secret OPENAI_API_KEY=OPENAI " + " ".join(
        f"--env {name}={url}" for name, url in urls.items()
    )
    with Client(fleet.url, key) as client:
        env = {**urls, "OPENAI_API_KEY": {"secret": "OPENAI"}}
        yield SimpleNamespace(client=client, key=key, oah=command, ask=ask, codex_flags=flags, codex_env=env)
        for session in client.sessions(state="open"):
            client.close_session(session, cancel=True)


def test_codex_gets_its_key_through_the_bus_a_batch_and_a_schedule(site, team):
    team.oah(f"schedule create nightly @yearly by-schedule {team.codex_flags}")
    runs = {
        "by-schedule": team.oah("schedule trigger nightly"),
        "by-batch": team.oah(f"run batch - {team.codex_flags}", '"by-batch"'),
        "by-bus": team.ask("by-bus", capability="codex", session={"env": team.codex_env}).run_id,
    }
    for prompt, run in runs.items():
        team.client.wait(run, timeout=WAIT)
        assert team.client.result(run)["output"] == f"ANSWER turns=1 heard={prompt}"
        assert {each.key for each in site.model.requests if each.last == prompt} == {"dummy-first-key"}


def test_team_rotates_both_tokens_of_a_live_conversation(site, team):
    pids = site.fleet.pids
    team.oah(f"workspace defaults {team.codex_flags} --secret GIT_AUTH=TOKEN")
    developer = team.oah("key create --name developer")
    session = team.oah("session create", key=developer)
    save = PROGRAMS["codex"].run_command("printenv GIT_AUTH > seen")
    for turn, (provider, git) in enumerate((("dummy-first-key", TOKEN), ("dummy-second-key", "rotated-token")), 1):
        team.oah("secret set OPENAI", provider)
        team.oah("secret set TOKEN", git)
        assert f"turns={turn} " in team.oah(f"exec --session {session} -y -", f"turn {turn} {save}", key=developer)
        assert {each.key for each in site.model.requests if each.last.startswith(f"turn {turn}")} == {provider}
        assert team.client.download_file(session, "seen").decode().strip() == git
    team.oah("secret delete TOKEN")
    assert team.client.execute("again", session=session)["error"]["code"] == "secret_missing"
    assert site.fleet.pids == pids


def test_warm_shell_gets_a_rotated_secret_and_keeps_its_state(team):
    session = team.client.create_session("shell", env=ENV)
    team.client.execute("old=$TOKEN", session=session, check=True)
    team.client.set_secret("TOKEN", "ten-chars!")
    result = team.client.execute("echo $old $TOKEN ${#TOKEN}", session=session)
    assert result["output"].split() == ["*" * len(TOKEN), "*" * 10, "10"]
    team.client.set_secret("TOKEN", "two\nlines")
    result = team.client.execute("echo ${#TOKEN}", session=session)
    assert (result["output"].strip(), "restarted" in result["warnings"][0]) == ("9", True)


def test_run_warns_that_a_deleted_secret_ended_the_warm_shell(team):
    session = team.client.create_session("shell", env=ENV)
    team.client.execute("kept=yes", session=session, check=True)
    team.client.delete_secret("TOKEN")
    first, second = (team.client.execute("true", session=session) for _ in range(2))
    assert first["error"]["code"] == second["error"]["code"] == "secret_missing"
    assert (["lost the state" in each for each in first["warnings"]], second["warnings"]) == ([True], [])


def test_secret_that_each_driver_prints_is_published_nowhere(site, team, tmp_path):
    client, fleet = team.client, site.fleet
    client.create_webhook(site.receiver.url)
    script = 'echo $TOKEN | tee .env; echo "user:$TOKEN" | base64; echo $TOKEN | fold -w 5 | xargs -n 1 printf; false'
    program = (
        "import os; from oah.client import OwnRun; token, run = os.environ['TOKEN'], OwnRun()\n"
        "with run.step(token, data={token: token}): run.progress(token)\nraise ValueError(token)"
    )
    prompt = '[[use:exec_command {"cmd": "printenv AUTH"}]]' + site.model.script(f"It is {TOKEN} indeed")
    prompts = {
        "shell": script,
        "exec": script,
        "python": program,
        "acp": '[["leak", "TOKEN"]]',
        "codex": prompt,
        "codex-headless": prompt,
    }
    runs = {}
    for agent, text in prompts.items():
        cwd = create_repository(tmp_path / agent, {"README": b"hello\n"})
        session = client.create_session(agent, cwd=cwd, env={**team.codex_env, **ENV, "AUTH": ENV["TOKEN"]})
        runs[agent] = client.submit(session, text)
    assert STARS in eventually(lambda: client.run(runs["acp"])["question"], within=WAIT, every=0.2)["text"]
    client.send_input(runs["acp"], "yes")
    for agent, run in runs.items():
        client.wait(run, timeout=WAIT)
        assert STARS in client.result(run)["output"], agent
    response = team.ask(script, capability="shell", session={"env": ENV})
    assert STARS in response.output

    def received(marker, *, trace):
        return any(marker.encode() in each.body for each in site.receiver.got if (each.path == "/v1/traces") == trace)

    eventually(
        lambda: all(received(run["id"], trace=trace) for run in runs.values() for trace in (True, False)),
        within=WAIT,
        every=0.2,
    )
    assert received(STARS, trace=False)
    reader = client.create_key("reader", scopes=["read"])["secret"]
    published = read_every_route(fleet.url, runs.values(), reader=reader, admin=fleet.key)
    assert {"transcript", "screen", "events", "steps", "output"} <= {
        route.rpartition("/")[2] for route, text in published.items() if STARS in text
    }
    published |= {name: "\n".join(fleet.lines(name)) for name in fleet.pids}
    published |= {"webhooks and traces": repr([each.body for each in site.receiver.got]), "bus": repr(response)}
    with closing(sqlite3.connect(fleet.data_dir / "oah.db")) as database:
        for (table,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
            published[table] = repr(database.execute(f"SELECT * FROM {table}").fetchall())
    pieces = [TOKEN[start : start + 9] for start in range(4, 32)] + [
        base64.b64encode(f"user:{TOKEN}".encode())[20:36].decode()
    ]
    assert [place for place, text in published.items() if any(piece in text for piece in pieces)] == []

    assert client.run(runs["shell"])["diff"]["contains_secret"]
    assert not client.run(runs["python"])["diff"]["contains_secret"]
    assert TOKEN.encode() in client.diff(runs["shell"])
    with Client(fleet.url, reader) as read_only, pytest.raises(Forbidden, match="contains a secret"):
        read_only.diff(runs["shell"])


def read_every_route(url, runs, *, reader, admin):
    """Return the response of each GET route, with the read-only key wherever it suffices."""
    found = {}
    with httpx.Client(base_url=url, timeout=60) as http:
        for route, operations in http.get("/openapi.json").json()["paths"].items():
            if "get" not in operations:
                continue
            # Files are stored unmasked, so the read-only key must not get them.
            is_for_reader = operations["get"].get("x-oah-scope") == "read" or route.endswith("/archive")
            headers = {"authorization": f"Bearer {reader if is_for_reader else admin}"}
            for run in runs:
                ids = {"{run_id}": run["id"], "{session_id}": run["session_id"]}
                target = re.sub(r"\{\w+\}", lambda name, ids=ids: ids.get(name[0], "1"), route)
                if target not in found:
                    with http.stream("GET", target, headers=headers) as answer:
                        found[target] = ""
                        for text in answer.iter_text():
                            found[target] += text
                            if re.search(r"event: run\.(completed|failed)\n(.+\n)*\n", found[target]):
                                break
    return found


def test_prompt_with_a_secret_is_delivered_to_a_full_screen_agent(team):
    team.client.set_secret("TOKEN", TOKEN[::-1])  # Prompts are stored as they are, so this test has its own value.
    result = team.client.execute(f"use {TOKEN[::-1]}", agent="codex", env=team.codex_env | ENV, check=True)
    assert STARS in result["output"]


def test_runs_report_their_own_cpu_time_and_memory(site, team):
    work = "import time; data = b'x' * 2**27\nwhile time.process_time() < 0.5: pass"
    session = team.client.create_session("python")
    warm_run = team.client.execute(work, session=session)
    for run in (warm_run, team.client.execute(shlex.join([sys.executable, "-c", work]), agent="exec")):
        assert 0.45 < run["cpu_seconds"] < 3
        assert 2**27 < run["peak_memory_bytes"] < 2**28
    assert team.client.execute("1", session=session)["cpu_seconds"] < 0.4

    def listed():
        sessions = (each for worker in site.fleet.client.workers() for each in worker["session_resources"])
        return [each for each in sessions if each["session_id"] == session["id"] and each["memory_bytes"] > 2**27]

    assert eventually(listed, within=WAIT, every=0.2)[0]["processes"] == 1


def test_limit_covers_the_whole_tree_and_fails_only_its_run(team):
    neighbour = team.client.create_session("shell")
    team.client.execute("kept=yes", session=neighbour)
    session = team.client.create_session("shell", max_memory_bytes=100 * 2**20, max_processes=20)
    holder = shlex.join([sys.executable, "-c", "import time; data = b'x' * 40_000_000; time.sleep(600)"])
    for code, count, program in (("memory_limit", 3, holder), ("process_limit", 25, "sleep 600")):
        script = f"for n in $(seq {count}); do setsid -f {program}; done; sleep 600"
        assert team.client.execute(script, session=session, timeout=WAIT)["error"]["code"] == code
    assert team.client.execute("echo again", session=session)["status"] == "completed"
    assert team.client.execute("echo $kept", session=neighbour)["output"].strip() == "yes"
