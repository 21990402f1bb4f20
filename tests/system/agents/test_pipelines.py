"""Real agents run the files and commands of the guides for pipelines and evaluations."""

import json
import re
import shlex
from contextlib import chdir
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.adapters.mock_model import Response
from oah.cli.main import oah
from oah.client import Client
from tests.support.agents import real_agents
from tests.support.samples.git_repos import create_repository

pytestmark = pytest.mark.timeout(900)

GUIDES = Path(__file__).parents[3] / "docs/how-to"
AGENTS = ("claude-code-direct", "codex-direct")
SECRET = 'sk-Zq81mVx07LbT4"cRw9HyK2dNf6PgJ3sAe5UoX'
FILES = {"price": b"1\n", "checks/rounding.sh": b"grep -qx 2 price\n", "checks/quantity.sh": b"test -f quantity\n"}


def read_guide(name):
    """Return the lines of a guide's file, and its commands."""
    text = (GUIDES / name).read_text()
    lines = re.search(r"```json\n(.*?)```", text, re.DOTALL)[1].splitlines()
    return [*map(json.loads, lines)], re.findall(r"^oah (.*)$", text, re.MULTILINE)


def shell(agent, command):
    return real_agents.PROGRAMS[real_agents.program_of(agent)].call_shell(command, escalate=False)


@pytest.fixture
def team(stack, tmp_path):
    """A workspace with the repository `shop`, whose sessions reach the mock model."""
    admin = stack.fleet.client
    workspace = admin.create_workspace(f"team-{len(admin.workspaces())}")
    key = admin.create_key("lead", workspace=workspace, scopes=["manage"])["secret"]
    env = {}
    for agent in AGENTS:
        env |= real_agents.environment(agent, stack.model.url, tmp_path, key="dummy-provider-key")
    del env["PATH"]  # The worker's has both programs.
    url = f"ssh://127.0.0.1{create_repository(stack.root / workspace['name'], FILES)}"
    with Client(stack.fleet.url, key) as client:
        for name in ("ANTHROPIC_API_KEY", "OPENAI_API_KEY"):
            client.set_secret(name, env.pop(name))
        client.set_secret("PASSWORD", SECRET)
        client.set_repository("shop", url, env={**env, "PASSWORD": {"secret": "PASSWORD"}})

        def command(line, status=0):
            with chdir(tmp_path):
                result = CliRunner().invoke(
                    oah, shlex.split(line), env={"OAH_API_URL": stack.fleet.url, "OAH_API_KEY": key}
                )
            assert result.exit_code == status, result.output
            return result.stdout

        client.command = command
        yield client
        for session in client.sessions(state="open"):
            client.close_session(session, cancel=True)


def write_lines(path, lines, plans):
    path.write_text(
        "".join(
            json.dumps({**each, "input": f"{each['input']}\n{plan}"}) + "\n"
            for each, plan in zip(lines, plans, strict=True)
        )
    )


def test_codex_reviews_the_patch_and_claude_code_addresses_the_review(stack, team, tmp_path):
    claude, codex = AGENTS
    results = ".oah-attachments/run_*"
    lines, commands = read_guide("pipelines.md")
    plans = (
        stack.model.plan(shell(claude, "echo 2 > price; printenv PASSWORD"), "Changed the price."),
        stack.model.plan(shell(codex, f"git apply {results}/1.patch; printenv PASSWORD"), "Mention the currency."),
        stack.model.plan(shell(claude, f"cat {results}/1.txt > notes"), "Addressed it all."),
    )
    write_lines(tmp_path / "steps.jsonl", lines, plans)
    code, review, address = team.command(commands[0]).split()
    assert team.wait(address, timeout=400)["error"] is None
    assert b"+2" in team.diff(review)
    assert b"+Mention the currency." in team.diff(address)
    assert team.attempts(address)[0]["agent"] in ("warm", "resumed")

    team.command("run export out --label batch=rounding")
    first, second, third = (
        (tmp_path / "out" / each / "transcript.jsonl").read_text() for each in (code, review, address)
    )
    assert all(json.loads(line) for text in (first, second, third) for line in text.splitlines())
    assert "echo 2 > price" in first and "git apply" in second and "> notes" in third
    assert "echo 2 > price" not in third
    assert all("*" * 20 in text and SECRET[-12:] not in text for text in (first, second))
    assert "+2" in (tmp_path / "out" / address / "patch.diff").read_text()
    assert "echo 2 > price" in team.command(f"run steps {code}")
    assert "nothing to requeue" in team.command(commands[-1])


def test_an_evaluation_of_two_agents_takes_three_commands(stack, team, tmp_path):
    lines, commands = read_guide("evaluations.md")
    for agent, command in zip(AGENTS, commands, strict=False):
        plans = (stack.model.plan(shell(agent, "echo 2 > price"), "Solved."), stack.model.plan(Response("No idea.")))
        write_lines(tmp_path / "tasks.jsonl", lines, plans)
        team.command(command, status=1)
    rows = team.command(commands[2]).splitlines()[1:3]
    assert [row.split()[0] for row in rows] == list(AGENTS)
    assert all(re.search(r"1 completed, 1 failed +1 failed, 1 passed +[1-9]", row) for row in rows)
    records = [json.loads(each.read_text()) for each in tmp_path.glob("results/*/run.json")]
    assert {(each["metadata"]["task"], each["check"]["status"]) for each in records} == {
        ("rounding", "passed"),
        ("quantity", "failed"),
    }
    assert [each["omitted"] for each in records] == [{}] * 4
    assert [each["status"] for each in stack.fleet.client.runs(agent="noop", limit=2)] == ["completed"] * 2
    team.command(commands[3])
    assert team.command(f"{commands[4]} --yes").count("in place of") == 2


@pytest.mark.release
@pytest.mark.parametrize("agent", [*AGENTS, "claude-code-headless", "claude-code", "claude-code-acp"])
def test_a_transcript_reaches_the_reply_of_each_turn(stack, agent):
    session, client = stack.new_session(agent), stack.fleet.client
    replies = [f"Reply number {number}." for number in range(4)]
    for reply in replies:
        run = client.execute(f"Answer. {stack.model.script(reply)}", session=session.id, check=True, timeout=240)
        lines = [json.loads(line) for line in client.transcript(run).splitlines()]
        said = [str(each.get("message") or each.get("payload")) for each in lines]
        assert any(reply in each for each in said)
    client.close_session(session.id)
