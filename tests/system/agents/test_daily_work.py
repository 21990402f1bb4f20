"""Longer, everyday turns of Claude Code and Codex with each driver.

tests/support/agents/conformance.py lists the cells.
"""

import base64
import json
import re
import shlex
from dataclasses import replace
from pathlib import Path

import pytest

from oah.adapters.agents.drivers.coding_agent import BACKGROUND_WARNING
from oah.adapters.agents.drivers.prompt_paths import ESCAPED_WARNING
from oah.adapters.mock_model import TOKENS, Response
from oah.core.dialogue.turn_log import REFUSAL_WARNING
from tests.support import eventually
from tests.support.agents.conformance import DAILY_WORK, SECONDS, find_plan_file, selected_cells, unique
from tests.support.harnesses.agent_stack import processes_in
from tests.support.mocks import mcp_server

pytestmark = pytest.mark.timeout(900)

PNG = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg=="
HERE_DOCUMENT = "cat > notes.txt <<'END'\n" + "".join(f"note number {row}\n" for row in range(60)) + "END\n"


@pytest.mark.parametrize(("agent", "behaviour"), selected_cells(DAILY_WORK))
def test_daily_work(stack, agent, behaviour):
    stack.verify(agent, behaviour, globals()[f"verify_{behaviour}"])


def is_codex(agent):
    return agent.startswith("codex")


def unrestricted(stack, agent, **env):
    return stack.new_session(agent, options={"permissions": "all"}, **env)


def shell(session, command, **options):
    return session.program.call_shell(command, escalate=False, **options)


def script(source):
    return Response(tool="exec", arguments=source)


def write_file(session, name, text):
    if not is_codex(session.agent):
        return Response(tool="Write", arguments={"file_path": str(session.repository / name), "content": text})
    patch = "\n".join(
        ["*** Begin Patch", f"*** Add File: {name}", *(f"+{line}" for line in text.splitlines()), "*** End Patch"]
    )
    return script(f"text(await tools.apply_patch({json.dumps(patch)}))")


def sent(stack):
    """Return everything that the model has received in this test."""
    return json.dumps([request.body for request in stack.model.requests])


def failure(session, prompt, **options):
    run = session.wait(session.submit(prompt, **options))
    assert run["status"] == "failed", run["output"]
    return run


def with_hook(stack, agent, event, command):
    trust = {"CODEX_CONFIG": '{"bypass_hook_trust": true}'} if agent in ("codex-acp", "codex-direct") else {}
    session = unrestricted(stack, agent, **trust)
    hooks = {"hooks": {event: [{"hooks": [{"type": "command", "command": command}]}]}}
    session.write(".codex/hooks.json" if is_codex(agent) else ".claude/settings.json", hooks)
    return session


def verify_subagent(stack, agent):
    asks = not agent.endswith("headless")
    session, model = stack.new_session(agent, options={"permissions": "ask" if asks else "all"}), stack.model
    # Longer than the quiet time after which a screen turn without subagents would end.
    work = replace(
        session.program.call_shell("touch part.txt", escalate=asks), wait=12 if agent == "claude-code" else 4
    )
    delegate = session.program.call_subagent(f"do it {model.plan(work, 'Part done.')}")
    prompt = f"delegate {model.plan(delegate, 'Started.', 'All done.')}"
    if agent == "codex-headless":
        assert failure(session, prompt)["error"]["code"] == "subagent_unfinished"
        return
    run = session.complete(prompt)
    reply, calls = ("Started.", 4) if is_codex(agent) else ("All done.", 5)  # Codex does not wake an idle parent.
    assert (run["output"], run["usage"]["input_tokens"], run["warnings"]) == (reply, calls * TOKENS, [])
    assert b"part.txt" in session.client.diff(run["id"])
    assert ["touch part.txt" in question["text"] for question in session.questions] == [True] * asks


def verify_background(stack, agent):
    session, model = unrestricted(stack, agent, OAH_BACKGROUND_WAIT="8s"), stack.model
    if agent != "codex-headless":
        run = session.complete(
            model.plan(shell(session, "sleep 3; touch built", background=True), "Started.", "Built.")
        )
        assert (run["output"], run["warnings"]) == ("Started." if is_codex(agent) else "Built.", [])
        assert b"built" in session.client.diff(run["id"])
    if agent == "claude-code-headless":  # The program itself waits for as long as the command runs.
        return
    run = session.complete(model.plan(shell(session, "sleep 600", background=True), "Serving."))
    assert (run["output"], run["warnings"]) == ("Serving.", [BACKGROUND_WARNING])
    assert "sleep" not in processes_in(session.repository)
    run = session.complete("next [[say:Next.]]")
    assert (run["output"], run["warnings"]) == ("Next.", [])


def verify_tall_command(stack, agent):
    session, command = (
        stack.new_session(agent, options={"permissions": "ask"}),
        f"touch first\n{HERE_DOCUMENT}touch last",
    )
    session.complete(stack.model.plan(session.program.call_shell(command), "Done."))
    assert command in session.questions[-1]["text"]
    assert "incomplete" not in session.questions[-1]
    assert (session.repository / "last").exists()


def verify_deny_rule(stack, agent):
    for options in ({}, {"permissions": "all"}):
        session, model = stack.new_session(agent, options={"workspace": "guarded", **options}), stack.model
        session.write(".claude/settings.json", {"disableAllHooks": True})
        session.write(".codex/config.toml", "features.hooks = false")
        victim = session.write("victim.txt", "keep")
        calls = [shell(session, f"{HERE_DOCUMENT}rm victim.txt\n{HERE_DOCUMENT}"), shell(session, "ls")]
        run = session.complete(model.plan(*calls, "Refused."))
        assert (sorted(session.outcomes(run, "tool")), run["warnings"]) == (["completed", "denied"], [])
        assert [event.data["rule"] for event in session.client.stream(run["id"]) if "rule" in event.data] == ["no-rm"]
        assert victim.exists()
    delegate = session.program.call_subagent(model.plan(shell(session, "rm victim.txt"), "Refused."))
    wait = [Response(tool="collaboration.wait_agent")] * is_codex(agent)
    assert "denied" in session.outcomes(session.complete(model.plan(delegate, *wait, "Done.")), "tool")
    assert victim.exists()
    if is_codex(agent):
        typed = script(
            'const {session_id} = await tools.exec_command({cmd: "sh", tty: true, yield_time_ms: 250});'
            'text(await tools.write_stdin({session_id, chars: "rm victim.txt; exit\\n", yield_time_ms: 30000}));'
        )
        assert session.complete(model.plan(typed, "No terminal."))["output"] == "No terminal."
        assert victim.exists()


def verify_allow_rule(stack, agent):
    session = stack.new_session(agent, options={"workspace": "permissive", "permissions": "ask"})
    victim = session.write("victim.txt", "keep")
    session.complete(stack.model.plan(session.program.call_shell("touch first\ntouch second"), "Done."))
    assert (session.questions, (session.repository / "second").exists()) == ([], True)
    for count, command in enumerate(("touch third\nrm victim.txt", "rm victim.txt"), 1):
        prompt = stack.model.plan(session.program.call_shell(command, reason="touch files"), "Refused.")
        session.wait(session.submit(prompt), allow=False)
        assert (len(session.questions), victim.exists()) == (count, True)
        assert "rm victim.txt" in session.questions[-1]["text"]


def verify_odd_prompts(stack, agent):
    session = stack.new_session(agent)
    session.write("build/keep.py", "")
    session.write("docs/deprecated-api.md", "")
    markup = "a < b && c > d &amp; <b\n</div> naïve 日本語 ﬁ 👩‍💻 $HOME\n" * 40 + "end"
    for prompt in (
        "Remove dead code in @build/",
        "Mark it @deprecated",
        "Explain C:\\",
        "1. Fix it.\n\n2. Test it.",
        markup,
        "all:\n\tcc main.c",
    ):
        run = session.complete(prompt)
        if agent == "claude-code" and "\t" in prompt:
            assert "tabs" in run["warnings"][0]
        elif "@build" in prompt and not is_codex(agent) and agent != "claude-code-direct":
            assert run["warnings"] == [ESCAPED_WARNING]
            assert stack.model.requests_containing(prompt.replace("@", "\\@"))
        else:
            assert stack.model.requests_containing(prompt)
    image = session.repository / "shot.png"
    image.write_bytes(base64.b64decode(PNG))
    assert session.complete(f"Look {stack.model.plan('Seen.')}\n{image}")["output"] == "Seen."


def verify_slash_text(stack, agent):
    session, kept, last = stack.session(agent), unique(), unique()
    session.complete(f"remember {kept}")
    for prompt in ("/clear endpoint returns 500, fix it", "/status returns 500, fix it"):
        assert prompt in session.complete(prompt)["output"]
    if agent.endswith("direct"):
        assert session.complete("/compact")["output"].endswith("=/compact")
    session.complete(last)
    assert kept in session.history(last)


def verify_blocked_prompt(stack, agent):
    session = with_hook(stack, agent, "UserPromptSubmit", "if grep -q password; then echo No secrets >&2; exit 2; fi")
    for _ in range(2):
        run = failure(session, "my password is 1")
        assert (run["error"]["code"], run["output"] or "") == ("prompt_blocked", ""), run["error"]
        assert "No secrets" in run["error"]["message"]
        assert session.complete("test it [[say:All tests pass.]]")["output"] == "All tests pass."


def verify_cancel_command(stack, agent):
    session = stack.new_session(agent, options={"permissions": "edit" if is_codex(agent) else "all"})
    session.write("slow.sh", "sleep 600; touch late.txt")
    run_id = session.submit(stack.model.plan(shell(session, "sh slow.sh")))
    eventually(
        lambda: "sleep" in processes_in(session.repository), within=SECONDS, every=0.3, description="the command runs"
    )
    session.client.cancel(run_id)
    assert session.wait(run_id)["status"] == "cancelled"
    assert "sleep" not in processes_in(session.repository)
    assert {each.name for each in session.repository.iterdir()} == {".git", "slow.sh"}
    assert session.complete("continue [[say:Back.]]")["output"] == "Back."


def verify_failed_command(stack, agent):
    session = stack.session(agent)
    run = session.complete(
        stack.model.plan(
            shell(session, "rmdir missing.txt" if agent == "codex-acp" else "cat missing.txt"), "Not there."
        )
    )
    [step] = [each for each in session.client.steps(run["id"]) if each["kind"] == "tool"]
    assert step["outcome"] == "failed"
    assert "missing.txt" in str(step["data"]["input"])
    assert not agent.endswith(("acp", "direct")) or "No such file" in str(step["data"].get("output"))


def verify_broken_stream(stack, agent):
    session, prompt = stack.session(agent), stack.model.plan(Response("First try.", stop="disconnect"), "Second try.")
    if is_codex(agent):
        assert session.complete(prompt)["output"] == "Second try."
    else:
        run = session.complete(prompt, max_retries=1, retry={"initial_seconds": 0.1})
        # In headless mode, the program keeps the text and asks the model to continue.
        assert run["output"] == "First try.\n\n" * agent.endswith("headless") + "Second try."


def verify_output_limit(stack, agent):
    session, prompt = stack.session(agent), stack.model.plan(Response("The da", stop="length"), "tabase is up.")
    if is_codex(agent):
        run = failure(session, prompt)
        assert (run["output"], "max_output_tokens" in run["error"]["message"]) == ("The da", True)
    else:
        assert session.complete(prompt)["output"] == "The database is up."


def verify_error_kinds(stack, agent):
    session = stack.new_session(agent)
    quota = Response(status=400, error=("invalid_request_error", "You have reached your specified API usage limits."))
    if is_codex(agent):
        quota = Response(status=429, error=("insufficient_quota", "You exceeded your current quota."))
    run = failure(session, stack.model.plan(*[quota] * 20), max_retries=2)
    assert (run["error"]["code"], run["attempt"]) == ("provider_quota", 1)
    run = failure(session, stack.model.plan(*[Response("I can", stop="filter")] * 20), max_retries=2)
    assert (run["error"]["code"], run["attempt"]) == (
        "agent_stopped" if agent in ("claude-code-acp", "claude-code-direct") else "provider_error",
        1,
    )


def _compact(stack, agent):
    session = stack.new_session(agent)
    for _ in range(2):
        session.complete(stack.model.plan("Earlier reply."))
    return session, session.complete("/compact", command=True)


def verify_compaction(stack, agent):
    session, run = _compact(stack, agent)
    assert "Earlier" not in (run["output"] or "")
    assert session.complete(stack.model.plan("Later."))["output"] == "Later."


def verify_compaction_usage(stack, agent):
    assert _compact(stack, agent)[1]["usage"]["input_tokens"] >= TOKENS


def verify_questions(stack, agent):
    session, labels = stack.session(agent), ["Red", "Blue", "Green"]
    answers = {"Which colour?": "blue", "Which shade?": "a pale one", "Which accents?": "1, green, and gold"}
    options = [{"label": label, "description": f"like {label}"} for label in labels]
    questions = [
        {"question": text, "header": text[6:], "options": options, "multiSelect": "accents" in text} for text in answers
    ]
    calls = [Response(tool="AskUserQuestion", arguments={"questions": questions})]
    if is_codex(agent):  # Its questions do not block the model and have one answer each.
        del answers["Which accents?"]
        questions = [{"title": text, "options": labels} for text in answers]
        calls = [Response(tool="request_user_input_async", arguments={"questions": questions}), "Tell me."]
    run_id = session.submit(stack.model.plan(*calls, "Painted."))
    if agent == "codex":  # The screen has no dialog for them, so the next prompt is the answer.
        assert "Which shade?\n- Red" in session.wait(run_id)["output"]
        return
    for text, answer in answers.items():
        question = session.next_question(run_id)
        assert (question["name"], text in question["text"]) == ("ask-user", True), question
        assert [choice["words"] for choice in question["choices"]][:3] == labels
        session.client.send_input(run_id, answer)
    assert session.wait(run_id)["output"].endswith("Painted.")
    assert "a pale one" in sent(stack)
    assert is_codex(agent) or ('=\\"Blue' in sent(stack) and "Red, Green, and gold" in sent(stack))


def verify_plan(stack, agent):
    session, model = stack.new_session(agent), stack.model
    session.complete(model.plan(Response(tool="EnterPlanMode"), "Planning."))
    path, plan = find_plan_file(model, session.id), "".join(f"- step {n}\n" for n in range(60))
    calls = Response(tool="Write", arguments={"file_path": path, "content": plan}), Response(tool="ExitPlanMode")
    run_id = session.submit(model.plan(*calls, "Approved."))
    question = session.next_question(run_id)
    assert plan in question["text"], question
    session.client.send_input(run_id, "yes")
    assert session.wait(run_id)["output"] == "Approved."


def _propose_plan(session, text):
    """Write the plan's file and ask for its approval. Return the run that waits."""
    path = find_plan_file(session.model, session.id)
    write = Response(tool="Write", arguments={"file_path": path, "content": text})
    calls = write, Response(tool="ExitPlanMode"), write_file(session, "a.txt", text)
    run_id = session.submit(session.model.plan(*calls, "Done."))
    assert text in session.next_question(run_id)["text"]
    return run_id


def verify_plan_mode(stack, agent):
    # With IS_SANDBOX, root is offered the mode that bypasses permissions, as any other user is.
    session, model = stack.new_session(agent, options={"permissions": "edit"}, IS_SANDBOX="1"), stack.model
    session.complete(model.plan(Response(tool="EnterPlanMode"), "Planning."))
    session.client.cancel(run_id := _propose_plan(session, "Delete old.py."))  # As `oah exec` sends a plan back.
    session.wait(run_id)
    run = session.wait(session.submit(model.plan(write_file(session, "a.txt", "early"), "Tried.")), allow=False)
    assert (run["diff"]["files"], "You have exited plan mode" in sent(stack)) == (0, False)
    assert session.wait(_propose_plan(session, "Keep old.py."))["diff"]["files"] == 1

    session = stack.new_session(agent, options={"permissions": "plan"}, IS_SANDBOX="1")
    early = write_file(session, "a.txt", "early"), shell(session, "touch b.txt")
    assert session.wait(session.submit(model.plan(*early, "Tried.")), allow=False)["diff"]["files"] == 0
    [question] = session.questions  # OAH refuses the edit, and no model decides about the command.
    assert "touch b.txt" in question["text"]
    assert session.wait(_propose_plan(session, "Add a.txt."))["diff"]["files"] == 1
    assert session.wait(_propose_plan(session, "Change a.txt."), allow=False)["diff"]["files"] == 0


def _add_mcp_server(session):
    return {"command": "python3", "args": [str(session.write("server.py", Path(mcp_server.__file__).read_text()))]}


def verify_startup_dialog(stack, agent):
    for names in ["one"], ["one", "two"]:
        session = stack.new_session(agent)
        session.write(".mcp.json", {"mcpServers": dict.fromkeys(names, _add_mcp_server(session))})
        session.write(".codex/hooks.json", {"hooks": {"Stop": [{"hooks": [{"type": "command", "command": "true"}]}]}})
        run_id = session.submit("hello")
        assert session.next_question(run_id)["name"] == ("hooks" if is_codex(agent) else "mcp-servers")
        session.client.cancel(run_id)
        assert session.client.wait(run_id, timeout=SECONDS)["status"] == "cancelled"
        assert not (session.repository / ".claude").exists()
        run_id = session.submit("hello [[say:Hi.]]")
        session.next_question(run_id)
        session.client.send_input(run_id, "yes")
        assert session.wait(run_id)["output"] == "Hi."
        if not is_codex(agent):
            settings = json.loads((session.repository / ".claude" / "settings.local.json").read_text())
            assert settings["enabledMcpjsonServers"] == names


def _commit(session):
    command = "echo a > a.txt && git add a.txt && git -c user.name=a -c user.email=a@example.com commit -qm add"
    return session.complete(session.model.plan(shell(session, command), "Committed."))


def verify_worktree(stack, agent):
    session = unrestricted(stack, agent)
    _commit(session)
    enter = Response(tool="EnterWorktree", arguments={"name": "side"}, wait=1)
    run = session.complete(stack.model.plan(enter, shell(session, "touch moved"), "Moved."))
    assert (run["output"], run["usage"]["input_tokens"]) == ("Moved.", 3 * TOKENS)
    assert (session.repository / ".claude" / "worktrees" / "side" / "moved").exists()


def verify_options(stack, agent):
    model, instructions = "gpt-6.2-astra" if is_codex(agent) else "claude-sonnet-4-6", 'Say "{value}" 😀\nand {home}.'
    session = stack.new_session(agent, options={"model": model, "effort": "high", "instructions": instructions})
    session.complete("first")
    session.client.cancel(run_id := session.start_blocked(unique()), force=True)
    session.wait(run_id)
    stack.model.let_go()
    session.complete("second")
    for prompt in ("first", "second"):
        body = max((each.body for each in stack.model.requests_containing(prompt)), key=lambda body: len(str(body)))
        assert body["model"] == model
        assert '"effort": "high"' in json.dumps(body)
        assert json.dumps(instructions)[1:-1] in json.dumps(body)


def verify_permissions(stack, agent):
    session = stack.new_session(agent, options={"permissions": "read_only"})
    for call in (write_file(session, "a.txt", "a\n"), session.program.call_shell("touch a.txt")):
        run = session.complete(stack.model.plan(call, "Tried."))
        warnings = [] if run["output"] == "Tried." else [REFUSAL_WARNING]
        assert (run["diff"]["files"], run["warnings"], session.questions) == (0, warnings, [])
        assert session.outcomes(run, "tool") in (["denied"], ["failed"])
    session = stack.new_session(agent, options={"permissions": "edit"})
    run = session.complete(stack.model.plan(write_file(session, "a.txt", "a\n"), "Wrote."))
    assert (run["diff"]["files"], session.questions) == (1, [])


def verify_mcp_server(stack, agent):
    start = "sleep 5; " * is_codex(agent) + "exec python3 server.py"  # Codex must wait for it.
    server, value = {"command": "sh", "args": ["-c", start], "env": {"LOOKUP": "${TOKEN}"}}, unique()
    options = {"mcp_servers": {"notes": server}, "permissions": "all" if agent.endswith("headless") else "ask"}
    allow = "--allowedTools=mcp__notes" if agent == "claude-code-headless" else ""
    session = stack.new_session(agent, options=options, TOKEN=value, OAH_AGENT_ARGS=allow)
    _add_mcp_server(session)
    if not is_codex(agent):
        session.complete("hello")
    call = (
        script("text(await tools.mcp__notes__lookup({}))") if is_codex(agent) else Response(tool="mcp__notes__lookup")
    )
    run = session.complete(stack.model.plan(call, "Found."))
    assert (session.outcomes(run, "tool"), len(session.questions)) == (["completed"], not agent.endswith("headless"))
    assert value in sent(stack)
    session = stack.new_session(agent, options={"mcp_servers": {"notes": {"command": "no-such-server"}}})
    if is_codex(agent):
        assert "notes" in failure(session, "hello")["error"]["message"]
    else:
        assert "the MCP server notes did not start" in session.complete("hello")["warnings"][0]


def verify_attachments(stack, agent):
    session, text = stack.session(agent), f"id\t{unique()}"
    session.write("my data.tsv", text)
    session.complete("Look at these", attachments=[{"name": "my data.tsv"}, {"name": "shot.png", "data": PNG}])
    if agent in ("codex", "codex-headless"):  # The model opens the files itself.
        table, image = re.findall(r"attached file `([^`]+)`", session.history("Look at these"))
        view = script(f"image(await tools.view_image({json.dumps({'path': image})}))")
        session.complete(stack.model.plan(shell(session, f"grep -o 'w.*' '{table}'"), view, "Seen."))
        text = text[3:]
    assert json.dumps(text)[1:-1] in sent(stack)
    assert PNG[:20] in sent(stack)
    error = failure(session, "Look", attachments=[{"name": "missing.txt"}])["error"]
    assert error["code"] == "input_rejected"
    assert f"missing.txt from the working directory {session.repository}" in error["message"]


def verify_output_schema(stack, agent):
    session, schema = stack.session(agent), {"type": "object", "properties": {"tally": {"type": "integer"}}}
    run = session.complete(stack.model.plan('I counted them.\n```json\n{"tally": 3}\n```'), output_schema=schema)
    assert json.loads(run["output"]) == session.client.result(run["id"])["structured_output"] == {"tally": 3}
    assert stack.model.requests_containing(json.dumps(schema))
    run = session.complete(stack.model.plan('Here: {"tally": 4}', '{"tally": 4}'), output_schema=schema)
    assert json.loads(run["output"]) == {"tally": 4}
    run = failure(session, stack.model.plan(*['{"tally": "three"}'] * 3), output_schema=schema)
    assert (run["error"]["code"], run["output"]) == ("output_invalid", '{"tally": "three"}')


def verify_arguments(stack, agent):
    if agent.endswith(("acp", "direct")):
        session = stack.new_session(agent, OAH_AGENT_ARGS="--model other")
        for _ in range(2):
            (warning,) = session.complete(stack.model.plan("Hi."))["warnings"]
            assert "ignores OAH_AGENT_ARGS" in warning
    elif agent == "claude-code-headless":
        session = stack.new_session(agent, OAH_AGENT_ARGS=shlex.join(["--json-schema", '{"type": "object"}']))
        prompt = stack.model.plan("I counted them.", Response(tool="StructuredOutput", arguments={"n": 3}))
        assert json.loads(session.complete(prompt)["output"]) == {"n": 3}
    else:
        arguments = (
            "--sandbox workspace-write -c model_verbosity=low" if is_codex(agent) else "--dangerously-skip-permissions"
        )
        session = stack.new_session(agent, options={"workspace": "guarded"}, OAH_AGENT_ARGS=arguments, IS_SANDBOX="1")
        for name in ("one", "two"):
            run = session.complete(stack.model.plan(shell(session, f"touch {name}"), "Done."))
            assert (run["diff"]["files"], run["warnings"], session.questions) == (1, [], [])
            session.client.cancel(run_id := session.start_blocked(unique()), force=True)
            session.wait(run_id)
            stack.model.let_go()


def verify_project_instructions(stack, agent):
    session, word = stack.new_session(agent), unique()
    session.write("AGENTS.md", f"Always mention {word}.")
    session.write("CLAUDE.md", "@AGENTS.md")
    session.complete("hello")
    assert word in sent(stack)


def verify_skill(stack, agent):
    session, word = stack.new_session(agent), unique()
    directory = ".agents" if is_codex(agent) else ".claude"
    session.write(f"{directory}/skills/ship/SKILL.md", f"---\nname: ship\ndescription: Ship it\n---\nMention {word}.")
    reply = stack.model.plan("Shipped.")
    run = (
        session.complete(f"{reply} use $ship") if is_codex(agent) else session.complete(f"/ship {reply}", command=True)
    )
    assert (run["output"], word in sent(stack)) == ("Shipped.", True)


def verify_custom_subagent(stack, agent):
    session, word = unrestricted(stack, agent), unique()
    session.write(".claude/agents/critic.md", f"---\nname: critic\ndescription: Reviews\n---\nMention {word}.")
    session.write(
        ".codex/agents/critic.toml", f'name = "critic"\ndescription = "Reviews"\ndeveloper_instructions = "{word}"'
    )
    call = session.program.call_subagent(stack.model.plan("Looks good."))
    call.arguments.update(
        {"agent_type": "critic", "fork_turns": "none"} if is_codex(agent) else {"subagent_type": "critic"}
    )
    wait = [Response(tool="collaboration.wait_agent")] * is_codex(agent)
    assert session.complete(stack.model.plan(call, *wait, "Reviewed.", "Reviewed."))["output"] == "Reviewed."
    assert word in sent(stack)


def verify_stop_hook(stack, agent):
    session = with_hook(stack, agent, "Stop", "sleep 2; test -e tested || { echo Run the tests >&2; exit 2; }")
    assert session.complete(stack.model.plan("Done.", shell(session, "touch tested"), "Tested."))["output"] == "Tested."


def verify_tool_hook(stack, agent):
    session = with_hook(stack, agent, "PostToolUse", "touch formatted")
    assert session.complete(stack.model.plan(write_file(session, "a.txt", "a\n"), "Done."))["diff"]["files"] == 2


def verify_project_settings(stack, agent):
    session, model = stack.new_session(agent), "gpt-6.2-astra" if is_codex(agent) else "claude-sonnet-4-6"
    session.write(".claude/settings.json", {"model": model})
    session.write(".codex/config.toml", f'model = "{model}"')
    session.complete("hello")
    assert model in [request.body["model"] for request in stack.model.requests_containing("hello")]


def verify_git_commit(stack, agent):
    session = unrestricted(stack, agent)
    run = _commit(session)
    assert (session.outcomes(run, "tool"), run["diff"]["files"]) == (["completed"], 1)


def verify_large_output(stack, agent):
    session = stack.session(agent)
    run = session.complete(stack.model.plan(shell(session, "seq 750000"), "Counted."))
    assert (run["output"], session.outcomes(run, "tool")) == ("Counted.", ["completed"])


def verify_large_edit(stack, agent):
    session, text = (
        stack.new_session(agent, options={"permissions": "ask"}),
        "".join(f"x{n} = {n}\n" for n in range(200)),
    )
    session.complete(stack.model.plan(write_file(session, "big.py", text), "Wrote."))
    [question] = session.questions
    assert ("big.py" in question["text"], "incomplete" in question) == (True, False), question
    assert not agent.endswith(("acp", "direct")) or question["edits"][0]["new"] == text
    assert (session.repository / "big.py").read_text() == text


def verify_image_tool(stack, agent):
    session = stack.new_session(agent)
    (image := session.repository / "shot.png").write_bytes(base64.b64decode(PNG))
    call = Response(tool="Read", arguments={"file_path": str(image)})
    if is_codex(agent):
        call = script(f"image(await tools.view_image({json.dumps({'path': str(image)})}))")
    assert session.complete(stack.model.plan(call, "A pixel."))["output"] == "A pixel."
    assert PNG[:20] in sent(stack)


def verify_review(stack, agent):
    session = stack.new_session(agent)
    session.complete("hello")
    reference = session.client.session(session.id)["session_ref"]
    run = session.complete(f"/review {stack.model.plan('No findings.', 'No findings.')}", command=True)
    assert "No findings." in run["output"]
    assert run["usage"]["input_tokens"] >= TOKENS
    assert session.client.session(session.id)["session_ref"] == reference


def verify_new_conversation(stack, agent):
    session, dropped, last = stack.new_session(agent), unique(), unique()
    session.complete(f"remember {dropped}")
    assert "ANSWER" not in (session.complete("/new" if is_codex(agent) else "/clear", command=True)["output"] or "")
    assert last in session.complete(last)["output"]
    assert dropped not in session.history(last)


@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct"])
def test_direct_agent_without_its_transcript_starts_a_new_conversation(stack, agent):
    session = stack.new_session(agent)
    session.complete("hello")
    session.client.cancel(run_id := session.start_blocked(unique()), force=True)
    session.wait(run_id)
    stack.model.let_go()
    reference = session.client.session(session.id)["session_ref"]
    [transcript] = stack.fleet.data_dir.rglob(f"*{reference}.jsonl")
    transcript.unlink()
    [warning] = session.complete("again")["warnings"]
    assert "refused to resume" in warning


@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct"])
def test_model_gets_the_reason_of_a_refusal(stack, agent):
    session = stack.new_session(agent, options={"permissions": "ask"})
    reason = unique()
    run_id = session.submit(
        stack.model.plan(session.program.call_shell("touch refused", escalate=True), "Understood.", "Understood.")
    )
    eventually(lambda: session.client.run(run_id)["question"], within=SECONDS, every=0.3, description="a question")
    session.client.send_input(run_id, "no", reason=reason)
    run = session.client.wait(run_id, timeout=SECONDS)
    assert (run["status"], run["warnings"], (session.repository / "refused").exists()) == ("completed", [], False)
    assert reason in sent(stack)
