"""What a run of Claude Code or Codex includes and reports. tests/support/agents/conformance.py lists the cells."""

import copy
import json
import os
import subprocess
from dataclasses import replace

import pytest

from oah.adapters.agents.drivers.coding_agent import BACKGROUND_WARNING
from oah.adapters.agents.drivers.stray_turns import STRAY_TURN_WARNING
from oah.adapters.mock_model import TOKENS, Response, mock_model
from tests.support import eventually
from tests.support.agents.conformance import RUN_ENDINGS, SECONDS, selected_cells, unique
from tests.support.agents.real_agents import PROGRAMS, environment, program_of
from tests.support.harnesses.agent_stack import processes_in
from tests.support.mocks.git_server import Server

pytestmark = pytest.mark.timeout(900)

CODEX_PROVIDER = 'model_providers.mock={name="Mock",base_url="%s/v1",env_key="OPENAI_API_KEY"}'


@pytest.mark.parametrize(("agent", "behaviour"), selected_cells(RUN_ENDINGS))
def test_run_ending(stack, agent, behaviour):
    stack.verify(agent, behaviour, globals()[f"verify_{behaviour}"])


def is_codex(agent):
    return agent.startswith("codex")


def shell(agent, command, **options):
    return PROGRAMS[program_of(agent)].call_shell(command, escalate=False, **options)


def list_files(directory):
    return sorted(each.name for each in directory.iterdir() if not each.name.startswith("."))


def run_alone(stack, agent, write_prompt, *arguments):
    """Return the files that `claude -p` or `codex exec` leaves."""
    program, home = program_of(agent), stack.root / unique()
    (home / "work").mkdir(parents=True)
    with mock_model() as model:
        command = ["claude", "-p", "--permission-mode=acceptEdits", "--allowedTools=Bash,Monitor"]
        if is_codex(agent):
            command = ["codex", "exec", "--skip-git-repo-check", "--sandbox=danger-full-access"]
            command += ["-c", "model_provider=mock", "-c", CODEX_PROVIDER % model.url, "-c", "features.plugins=false"]
        env = environment(program, model.url, home) | {"CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1"}
        subprocess.run(
            [*command, *arguments, write_prompt(model)],
            env=env | {"HOME": str(home)},
            cwd=home / "work",
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=SECONDS,
            check=True,
        )
    return list_files(home / "work")


def compare(stack, agent, write_prompt, files, *arguments):
    """Assert that a run and the program alone both leave these files, and return the run."""
    session = stack.new_session(agent, options={"permissions": "all"})
    run = session.complete(write_prompt(stack.model))
    assert (list_files(session.repository), run["diff"]["files"], run["warnings"]) == (files, len(files), [])
    assert run_alone(stack, agent, write_prompt, *arguments) == files
    assert session.complete("next [[say:Next.]]")["warnings"] == []
    return run


def delegate(agent, model, *, wait=0):
    work = replace(shell(agent, "touch part"), wait=wait)
    call = PROGRAMS[program_of(agent)].call_subagent(f"do it {model.plan(work, 'Part done.')}")
    if not is_codex(agent):
        call.arguments["run_in_background"] = True  # The oldest version would otherwise wait for it.
    return call


def verify_subagent_before_reply(stack, agent):
    def write_prompt(model):
        pause = shell(agent, "until test -e part; do sleep 0.1; done; sleep 3")
        return model.plan(delegate(agent, model), pause, shell(agent, "touch whole"), "All done.", "All done.")

    assert compare(stack, agent, write_prompt, ["part", "whole"])["output"] == "All done."


def verify_subagent_during_reply(stack, agent):
    def write_prompt(model):
        rest = replace(shell(agent, "touch whole"), wait=3), "All done."
        return model.plan(delegate(agent, model, wait=2), Response("Started.", wait=6), *rest)

    if is_codex(agent):  # Whether the report still reaches the parent's turn is up to the program.
        session = stack.new_session(agent, options={"permissions": "all"})
        run = session.complete(write_prompt(stack.model))
        assert list_files(session.repository) == run_alone(stack, agent, write_prompt)
        assert run["diff"]["files"] == len(list_files(session.repository))
    else:
        run = compare(stack, agent, write_prompt, ["part", "whole"])
        assert (run["output"], run["usage"]["input_tokens"]) == ("All done.", 6 * TOKENS)


def verify_subagent_after_reply(stack, agent):
    def write_prompt(model):
        parent = [Response(tool="collaboration.wait_agent")] if is_codex(agent) else ["Started."]
        return model.plan(delegate(agent, model, wait=4), *parent, shell(agent, "touch whole"), "All done.")

    assert compare(stack, agent, write_prompt, ["part", "whole"])["output"] == "All done."


def verify_late_command(stack, agent):
    def write_prompt(model):
        start = shell(agent, "sleep 4; touch built", background=True)
        return model.plan(start, "Started.", replace(shell(agent, "touch tested"), wait=3), "Tested.")

    assert compare(stack, agent, write_prompt, ["built", "tested"])["output"] == "Tested."


def verify_monitor(stack, agent):
    def write_prompt(model):
        watch = {"command": "sleep 2; echo first; sleep 5; touch built", "description": "build", "timeout_ms": 60_000}
        start = Response(tool="Monitor", arguments=watch | {"persistent": False})
        return model.plan(start, "Watching.", "Seen.", shell(agent, "touch tested"), "Tested.")

    assert compare(stack, agent, write_prompt, ["built", "tested"])["output"] == "Tested."


def verify_subagent_command(stack, agent):
    model, session = stack.model, stack.new_session(agent, options={"permissions": "all"}, OAH_BACKGROUND_WAIT="20s")
    start = shell(agent, "sleep 9; touch built", background=True)
    work = model.plan(start, "Started.", replace(shell(agent, "touch tested"), wait=3), "Tested.")
    call = PROGRAMS["claude-code"].call_subagent(f"do it {work}")
    call.arguments["run_in_background"] = True
    run = session.complete(model.plan(call, "Delegated.", "Waiting.", "All done."))
    if agent == "claude-code-headless":  # The program stops the command.
        assert (list_files(session.repository), run["warnings"]) == ([], [BACKGROUND_WARNING])
    elif os.environ.get("OAH_TEST_VERSIONS") == "oldest":  # It never reports the command's end to the subagent.
        assert (list_files(session.repository), run["warnings"]) == (["built"], [BACKGROUND_WARNING])
    else:
        assert (list_files(session.repository), run["warnings"]) == (["built", "tested"], [])
        assert (run["output"], run["diff"]["files"]) == ("All done.", 2)


def verify_endless_monitor(stack, agent):
    model, session = stack.model, stack.new_session(agent, options={"permissions": "all"}, OAH_BACKGROUND_WAIT="12s")
    watch = {"command": "while sleep 8; do echo tick; done", "description": "ticks", "timeout_ms": 600_000}
    run = session.complete(model.plan(Response(tool="Monitor", arguments=watch | {"persistent": False}), "Watching."))
    assert run["warnings"] == [BACKGROUND_WARNING]
    assert session.complete("next [[say:Next.]]")["warnings"] == []


def verify_goal(stack, agent):
    def write_prompt(model):
        goal = Response(tool="exec", arguments='text(await tools.create_goal({objective: "Write files."}))')
        return model.plan(goal, "Ended.", shell(agent, "touch late"), "Late.")

    assert compare(stack, agent, write_prompt, [])["output"] == "Ended."
    assert "create_goal is not a function" in json.dumps(stack.model.requests[-1].body)


def verify_wake_up(stack, agent):
    def write_prompt(model):
        wake_up = {"delaySeconds": 60, "reason": "wait", "prompt": "go", "noop": False}
        cron = Response(tool="CronCreate", arguments={"cron": "* * * * *", "prompt": "go"})
        return model.plan(Response(tool="ScheduleWakeup", arguments=wake_up), cron, shell(agent, "touch now"), "Ended.")

    run = compare(stack, agent, write_prompt, ["now"], "--disallowedTools=ScheduleWakeup")
    steps = [each for each in stack.fleet.client.steps(run["id"]) if each["kind"] == "tool"]
    assert [each["outcome"] for each in steps] == ["failed", "failed", "completed"]


def verify_stray_turn(stack, agent):
    session, model = stack.new_session(agent, options={"permissions": "all"}, OAH_BACKGROUND_WAIT="keep"), stack.model
    session.complete(model.plan(shell(agent, "tail -f /dev/null", background=True), "Serving."))
    for name in ("first", "second"):
        start = shell(agent, f"until test -e {name}; do sleep 0.1; done", background=True)
        run = session.complete(model.plan(start, "Started.", replace(shell(agent, "touch late"), wait=SECONDS)))
        assert run["warnings"] == []
        before = len(model.requests)
        session.write(name, "")
        record = f"*/{session.id}/**/.oah-stray-turns.json"
        eventually(lambda record=record: any(stack.fleet.data_dir.rglob(record)), within=SECONDS, every=0.3)
        run = session.complete(model.plan("Next."))
        assert (run["output"], run["warnings"]) == ("Next.", [STRAY_TURN_WARNING])
        later = [each for each in model.requests[before:] if each.tools]  # A request for a title has none.
        assert len(later) <= 2, "only the interrupted request may leave the program between runs"
        model.forget()
    assert (list_files(session.repository), "tail" in processes_in(session.repository)) == (["first", "second"], True)


def verify_failed_server(stack, agent):
    session = stack.new_session(agent)
    session.write(".mcp.json", {"mcpServers": {"notes": {"command": "no-such-server"}}})
    session.write(".codex/config.toml", 'mcp_servers.notes.command = "no-such-server"')
    for _ in range(2 if agent == "claude-code-direct" else 1):  # The other drivers learn of it only once.
        warnings = session.complete(stack.model.plan(Response("Hi.", wait=2)))["warnings"]
        assert [each.partition(":")[0] for each in warnings] == ["the MCP server notes did not start"], warnings


def verify_fallback_model(stack, agent):
    session, fallback = stack.new_session(agent), "claude-haiku-4-5"
    session.write(".claude/settings.json", {"fallbackModel": [fallback]})
    overloaded = Response(status=529, error=("overloaded_error", "Overloaded"))
    run = session.complete(stack.model.plan(*[overloaded] * 3, "Hi."))
    assert run["warnings"] == [f"the program switched to the fallback model {fallback}"]
    later = session.complete("again")
    assert later["warnings"] == []
    if agent.endswith(("acp", "direct")):  # The other drivers report no model.
        assert (run["model"], "opus" in later["model"]) == (fallback, True)


def verify_huge_report(stack, agent):
    session = stack.new_session(agent, options={"permissions": "edit"})
    file = session.write("data.txt", "first\n" + f"{'x' * 99}\n" * 360_000)
    session.write(".gitignore", "data.txt")
    read = Response(tool="Read", arguments={"file_path": str(file), "limit": 1})
    edit = Response(tool="Edit", arguments={"file_path": str(file), "old_string": "first", "new_string": "changed"})
    run = session.complete(stack.model.plan(read, edit, "Edited."))
    assert (run["output"], file.read_text()[:8]) == ("Edited.", "changed\n")
    assert session.outcomes(run, "tool") == ["completed", "completed"]
    assert ["exceeded" in each for each in run["warnings"]] == [True]


def verify_changed_instructions(stack, agent):
    def hear(session):
        """Complete a run, and return the whole conversation as the model has received it."""
        session.complete(prompt := unique())
        return max((json.dumps(each.body) for each in stack.model.requests_containing(prompt)), key=len)

    def change(text):
        server.on("main", f"echo 'instructions = \"{text}\"' > oah-env.toml")

    first, second, third, name = unique(), unique(), unique(), unique()
    server = Server(stack.root / name, {"README": b""})
    change(first)
    stack.fleet.client.set_repository(name, f"ssh://127.0.0.1{server.path}")
    session = stack.new_session(agent, options={"repository": name})
    assert [hear(session).count(first), hear(session).count(first)] == [1, 1]

    change(second)
    assert [hear(session).count(second), hear(session).count(second)] == [1, 1]

    session.client.cancel(run_id := session.start_blocked(unique()), force=True)
    session.wait(run_id)
    stack.model.let_go()
    change(third)
    heard = hear(session)
    # The start of the conversation stays as it is cached. Only the oldest Claude Code takes a new system prompt.
    is_replaced = agent.startswith("claude") and "acp" not in agent and os.environ.get("OAH_TEST_VERSIONS") == "oldest"
    assert [heard.count(each) for each in (first, second, third)] == ([0, 1, 2] if is_replaced else [1, 1, 1])

    fork = copy.copy(session)
    fork.id = session.client.fork_session(session.id)["id"]
    stack.temporary.append(fork)
    assert f"End your turn on oah/{fork.id}" in hear(fork).rpartition("<oah-instructions>")[2]

    if agent != "codex-headless":
        session.complete("/compact", command=True)
        assert third in hear(session).rpartition("<oah-instructions>")[2]
