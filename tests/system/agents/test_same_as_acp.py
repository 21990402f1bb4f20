"""A script must not notice whether its agent is driven directly or over ACP."""

import json
from pathlib import Path

import pytest

from oah.adapters.mock_model import Response
from tests.support import eventually
from tests.support.agents.conformance import SECONDS, find_plan_file
from tests.support.mocks import mcp_server

pytestmark = pytest.mark.timeout(900)


def list_claude_calls(session):
    def call(tool, **arguments):
        return Response(tool=tool, arguments=arguments)

    file = str(session.write("src/old.txt", "old\n"))
    return [
        session.program.call_shell("touch new.txt"),
        session.program.call_shell("make test"),
        session.program.call_shell("make lint && npm ci"),
        call("Read", file_path=file),
        call("Read", file_path="/etc/hostname"),
        call("Edit", file_path=file, old_string="old", new_string="new"),
        call("Write", file_path=str(session.repository / "a.txt"), content="a\n"),
        call("Write", file_path=str(session.repository.parent / "outside.txt"), content="a\n"),
        call("Write", file_path=str(session.repository / ".claude/settings.json"), content="{}"),
        call("WebFetch", url=f"{session.model.url}/page", prompt="Read it"),
        call("mcp__notes__lookup"),
    ]


def list_codex_calls(session):
    patch = "*** Begin Patch\n*** Add File: a.txt\n+a\n*** End Patch"
    return [
        session.program.call_shell("ls", escalate=False),
        session.program.call_shell("touch new.txt"),
        Response(tool="exec", arguments=f"text(await tools.apply_patch({json.dumps(patch)}))"),
        Response(tool="exec", arguments="text(await tools.mcp__notes__lookup({}))"),
    ]


def refuse_all(session, *calls):
    """Run the calls in one turn, and return what a script can see of it."""
    run_id = session.submit(session.model.plan(*calls, "Done."))
    session.questions.clear()
    run = eventually(lambda: session.poll(run_id, allow=False), within=SECONDS, every=0.1)
    steps = [(each["name"], each["outcome"]) for each in session.client.steps(run_id) if each["kind"] == "tool"]
    questions = [(each["text"], each["choices"]) for each in session.questions]
    seen = [run["status"], run["error"], run["result_source"], run["warnings"], steps, questions]
    return json.loads(json.dumps(seen).replace(session.repository.parent.name, "ROOT"))


@pytest.mark.parametrize(("program", "list_calls"), [("claude-code", list_claude_calls), ("codex", list_codex_calls)])
def test_questions_and_steps_equal_those_over_acp(stack, program, list_calls):
    def observe(agent):
        options = {"permissions": "ask", "mcp_servers": {"notes": {"command": "python3", "args": ["server.py"]}}}
        session = stack.new_session(agent, options=options)
        session.write("server.py", Path(mcp_server.__file__).read_text())
        session.complete("hello")
        return [refuse_all(session, call) for call in list_calls(session)]

    assert observe(f"{program}-direct") == observe(f"{program}-acp")


@pytest.mark.parametrize("env", [{}, {"IS_SANDBOX": "1"}], ids=["root", "user"])
def test_plan_has_as_many_answers_as_over_acp(stack, env):
    def list_answers(agent):
        session = stack.new_session(agent, options={"permissions": "plan"}, **env)
        session.complete("hello")
        write = Response(tool="Write", arguments={"file_path": find_plan_file(stack.model, session.id), "content": "A"})
        run_id = session.submit(stack.model.plan(write, Response(tool="ExitPlanMode"), "Done."))
        choices = session.next_question(run_id)["choices"]
        session.client.send_input(run_id, choices[-2]["key"])
        assert session.wait(run_id)["output"] == "Done."
        return [(choice["key"], choice["words"].partition(":")[0]) for choice in choices]

    assert list_answers("claude-code-direct") == list_answers("claude-code-acp")
