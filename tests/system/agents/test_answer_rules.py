"""A workspace's `ask` and `deny` patterns bind the real Claude Code and Codex at every permission level."""

import json
import os
from contextlib import closing
from pathlib import Path
from typing import get_args

import pytest

from oah.adapters.agents.profiles import load_profiles
from oah.adapters.mock_model import Response, mock_model
from oah.core.options import Permissions
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents.conformance import SECONDS
from tests.support.agents.real_agents import PROGRAMS, chosen, environment, path, program_of
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.mocks import mcp_server
from tests.support.mocks.numbered_calls import PROMPT, NumberedCalls
from tests.support.plugins.warm import warm

pytestmark = pytest.mark.timeout(900)

HOOKED = {
    name: profile
    for name, profile in load_profiles().items()
    if profile.options.tool_hook is not None and program_of(name) in chosen()
}
CELLS = [
    (name, level)
    for name, profile in HOOKED.items()
    for level in get_args(Permissions)
    if f"permissions={level}" in profile.supported_options
]
ASKING = [name for name in HOOKED if not name.endswith("-headless")]
DIRECT = [name for name in HOOKED if name.endswith("-direct")]


@pytest.fixture
def start(stack):
    def start(agent, level, **options):
        return stack.new_session(agent, options={"workspace": "careful", "permissions": level, **options})

    yield start
    stack.model.forget()
    while stack.temporary:
        stack.fleet.client.close_session(stack.temporary.pop().id, cancel=True)


def plan_commands(session, *commands, escalate=False):
    calls = [session.program.call_shell(each, escalate=escalate) for each in commands]
    return session.model.plan(*calls, "Done.")


def list_files(session):
    return sorted(each.name for each in session.repository.iterdir() if not each.name.startswith("."))


@pytest.mark.parametrize(("agent", "level"), CELLS)
def test_ask_pattern_asks_once_and_deny_pattern_refuses(start, agent, level):
    session = start(agent, level)
    # At `ask`, Codex's sandbox is read-only, so its model has to ask for more.
    prompt = plan_commands(session, "touch forbidden", "touch risky-no", "touch risky-yes", escalate=level == "ask")
    run_id = session.submit(prompt)
    asks = agent in ASKING and level != "read_only"
    for answer in ("no", "yes") if asks else ():
        question = session.next_question(run_id)
        assert (question["rule"], f"touch risky-{answer}" in question["text"]) == ("risky", True)
        assert list_files(session) == []
        session.client.send_input(run_id, answer)
    run = session.wait(run_id)
    assert (run["status"], run["output"], run["warnings"], session.questions) == ("completed", "Done.", [], [])
    assert list_files(session) == (["risky-yes"] if asks else [])
    if agent.startswith("codex"):  # Otherwise the model would go on after 30 seconds without an answer.
        assert "Defaults to 2000000000 ms" in json.dumps(session.model.requests_containing(prompt)[0].body)
    assert session.outcomes(run, "tool") == ["denied", "denied", "completed" if asks else "denied"]


@pytest.mark.parametrize("agent", HOOKED)
def test_earlier_allow_rule_wins(start, agent):
    session = start(agent, "all")
    session.complete(plan_commands(session, "touch risky-trial"))
    assert (session.questions, list_files(session)) == ([], ["risky-trial"])


@pytest.mark.parametrize("agent", DIRECT)
def test_earlier_always_does_not_cover_a_matching_command(start, agent):
    session = start(agent, "ask")
    first = session.program.call_shell("git init first")
    if agent.startswith("codex"):
        arguments = {"cmd": "git init first", "sandbox_permissions": "require_escalated"}
        arguments["prefix_rule"] = ["git", "init"]
        first = Response(tool="exec", arguments=f"text(await tools.exec_command({json.dumps(arguments)}));")
    later = [session.program.call_shell(f"git init {word}") for word in ("second", "risky")]
    run_id = session.submit(session.model.plan(first, *later, "Done."))
    assert "rule" not in session.next_question(run_id)
    session.client.send_input(run_id, "Always")
    session.wait(run_id, allow=False)
    assert [each.get("rule") for each in session.questions] == ["risky"]
    assert list_files(session) == ["first", "second"]


@pytest.mark.parametrize("agent", ASKING)
def test_question_about_an_edit_shows_its_text(start, agent):
    session = start(agent, "edit")
    call = Response(tool="Write", arguments={"file_path": str(session.repository / "risky"), "content": "new\n"})
    if agent.startswith("codex"):
        patch = "*** Begin Patch\n*** Add File: risky\n+new\n*** End Patch"
        call = Response(tool="exec", arguments=f"text(await tools.apply_patch({json.dumps(patch)}))")
    session.complete(session.model.plan(call, "Done."))
    assert [[edit["new"] for edit in each["edits"]] for each in session.questions] == [["new\n"]]
    assert list_files(session) == ["risky"]


@pytest.mark.parametrize("agent", DIRECT)
def test_call_of_a_subagent_asks(start, agent):
    session = start(agent, "all")
    delegate = session.program.call_subagent(plan_commands(session, "touch risky"))
    wait = Response(tool="collaboration.wait_agent") if agent.startswith("codex") else "Started."
    session.complete(session.model.plan(delegate, wait, "All done."))
    assert ([each["rule"] for each in session.questions], list_files(session)) == (["risky"], ["risky"])


@pytest.mark.parametrize("agent", DIRECT)
def test_call_of_an_mcp_tool_asks_once(start, agent):
    session = start(agent, "ask", mcp_servers={"risky": {"command": "python3", "args": ["server.py"]}})
    session.write("server.py", Path(mcp_server.__file__).read_text())
    call = Response(tool="exec", arguments="text(await tools.mcp__risky__lookup({}))")
    if not agent.startswith("codex"):  # Claude Code connects to the server during its first turn.
        session.complete("hello")
        call = Response(tool="mcp__risky__lookup")
    run = session.complete(session.model.plan(call, "Done."))
    assert ([each["rule"] for each in session.questions], session.outcomes(run, "tool")) == (["risky"], ["completed"])


@pytest.mark.parametrize("agent", ASKING)
def test_cancel_refuses_the_waiting_call_and_the_session_continues(start, agent):
    session = start(agent, "all")
    run_id = session.submit(plan_commands(session, "touch risky"))
    session.next_question(run_id)
    session.client.cancel(run_id)
    assert session.client.wait(run_id, timeout=SECONDS)["status"] == "cancelled"
    session.complete(plan_commands(session, "touch plain"))
    assert (session.questions, list_files(session)) == ([], ["plain"])


@pytest.mark.parametrize("agent", DIRECT)
def test_ask_pattern_outranks_yes_and_the_users_own_allow_rules(agent):
    with open_laptop() as laptop, mock_model() as model:
        provider, suffix = ("OPENAI", "/v1") if agent.startswith("codex") else ("ANTHROPIC", "")
        laptop.env |= {f"{provider}_API_KEY": "dummy", f"{provider}_BASE_URL": model.url + suffix}
        laptop.env["PATH"] = path(program_of(agent))
        laptop.write(".claude/settings.json", json.dumps({"permissions": {"allow": ["Bash(touch:*)"]}}))
        laptop.write(".codex/rules/default.rules", 'prefix_rule(["touch"], decision="allow")')
        laptop.write("rules.json", json.dumps([{"action": "ask", "name": "risky", "matches": "risky"}]))
        laptop.oah("workspace", "update", "default", "--answers", str(laptop.home / "rules.json"))
        calls = map(PROGRAMS[program_of(agent)].call_shell, ("touch plain", "touch risky"))
        options = ("--permissions", "own", "--yes", "--env", f"HTTPS_PROXY={model.url}")
        done = laptop.exec(*options, model.plan(*calls, "Done."), input="no\n")
        assert (done.stderr.count("the rule 'risky' needs"), "did not apply" in done.stderr) == (1, False)
        assert sorted(os.listdir(laptop.repository)) == [".git", "plain"]


@pytest.mark.parametrize("agent", DIRECT)
def test_run_sleeps_while_the_hook_holds_its_call_and_one_approval_suffices(tmp_path, agent):
    env = {"PATH": path(program_of(agent)), "OAH_WORKER__PROFILES": f'["{agent}"]', "OAH_WORKER__SLEEP_SECONDS": "2"}
    with (
        Fleet(tmp_path / "data", workers=1, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet,
        closing(NumberedCalls(agent, 1, "echo risky >> file")) as model,
    ):
        client = fleet.client
        client.create_workspace("careful")
        client.update_workspace("careful", answers=[{"action": "ask", "matches": "risky"}])
        variables = environment(agent, model.url, tmp_path)
        session = client.create_session(agent, env=variables, permissions="all", workspace="careful")["id"]
        run_id = client.submit(session, PROMPT)["id"]
        eventually(lambda: (client.run(run_id)["wait_reason"] or {}).get("asleep"), within=SECONDS, every=0.5)
        client.send_input(run_id, "yes")
        run = client.wait(run_id, timeout=SECONDS)
        assert (run["status"], run["attempt"], client.download_file(session, "file")) == ("completed", 2, b"risky\n")
