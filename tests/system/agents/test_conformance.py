"""Conformance of real agent programs: program by driver by behaviour, through the API and against the mock model.

tests/support/agents/conformance.py lists the cells. The cells of one agent share a session, because starts are
expensive.
"""

import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from oah.adapters.agents.logs.checkpoint import REPEAT_NOTE
from oah.adapters.mock_model import TOKENS, WRONG_KEY, Response
from oah.core.dialogue.turn_log import REFUSAL_WARNING
from tests.support.agents.conformance import (
    BEHAVIOURS,
    COMPACTS,
    KEEPS_PROMPT,
    NO_REWIND,
    SECONDS,
    AgentSession,
    matches,
    selected_cells,
    unique,
)
from tests.support.agents.real_agents import chosen, chosen_adapters, path
from tests.support.harnesses.agent_stack import Stack, processes_in
from tests.support.harnesses.viewers import Watcher
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(900)

REPLY = "\n".join(
    [
        "# Plan\n\n**Bold**, `code`, _naïve_ 日本語\n\n| a | b |\n|---|---|\n| 1 | 2 |\n",
        "```python\nif x:\n\treturn 1\n```\n",
        json.dumps({f"key {number}": 'a "quoted" value' for number in range(30)}),
        *(f"line {number}" for number in range(300)),
    ]
)


@pytest.mark.parametrize(("agent", "behaviour"), selected_cells(BEHAVIOURS))
def test_conformance(stack: Stack, agent: str, behaviour: str) -> None:
    stack.verify(agent, behaviour, globals()[f"verify_{behaviour}"])


def verify_exact_reply(stack: Stack, agent: str) -> None:
    session = stack.session(agent)
    run = session.complete(f"write a plan {stack.model.script(REPLY)}")
    assert run["result_source"] in ("transcript", "acp")
    assert session.client.output(run["id"]) == REPLY
    assert not session.questions
    if matches(agent, "claude-code-acp codex-acp *-direct"):  # A request for a title would not be in the usage.
        [request] = stack.model.requests_containing("write a plan")
        assert re.fullmatch(r"\d+(\.\d+)+", run["program_version"])
        assert run["model"].startswith(request.body["model"]) or not agent.endswith("direct")


def verify_usage(stack: Stack, agent: str) -> None:
    session = stack.session(agent)
    run = session.complete("count this")
    assert (run["usage"]["input_tokens"], run["usage"]["output_tokens"]) == (TOKENS, TOKENS)
    assert session.outcomes(run, "model") == ["completed"]
    if agent == "gemini-acp":  # The protocol has neither reasoning tokens nor the discarding of a broken stream.
        run = session.complete(stack.model.plan(Response("Thought.", thought_tokens=50)))
        assert run["usage"]["output_tokens"] == TOKENS + 50
        assert session.complete(stack.model.plan(Response(REPLY, stop="disconnect"), "Again."))["output"] == "Again."
    if agent == "claude-code-headless":
        assert 0 < run["usage"]["cost_usd"] == pytest.approx(session.complete("and this")["usage"]["cost_usd"])


def verify_repeated_reply(stack: Stack, agent: str) -> None:
    session, words = stack.session(agent), [unique(), unique()]
    assert [session.complete(f"task {word} [[say:Done.]]")["output"] for word in words] == ["Done.", "Done."]
    assert [session.history(words[1]).count(word) for word in words] == [1, 1]


def verify_long_prompt(stack: Stack, agent: str) -> None:
    session, word = stack.session(agent), unique()
    prompt = "\n".join(f'{row:03d} "quoted" {"lorem ipsum " * 4}{word}' for row in range(240))
    session.complete(prompt)
    assert session.history(word).count(prompt) == 1


def verify_attach(stack: Stack, agent: str) -> None:
    session, word, typed = stack.session(agent), unique(), unique()
    session.complete(f"show {word}")

    def screen() -> str:
        return "\n".join(session.client.screen(session_id=session.id)["lines"])

    eventually(lambda: word in screen(), within=SECONDS, description="the turn is on screen")
    with session.client.attach(session_id=session.id, write=True) as terminal:
        Watcher(terminal).hears("granted")
        terminal.type(typed.encode())
        eventually(lambda: typed in screen(), within=SECONDS, description="the keys are on screen")
        terminal.type(b"\x15")
        eventually(lambda: typed not in screen(), within=SECONDS, description="the draft is cleared")


def _script(session: AgentSession, body: str) -> str:
    """Return a prompt that runs a script. No program considers an unknown script safe."""
    name = f"{unique()}.sh"
    (session.repository / name).write_text(body + "\n")
    escalate = not (session.agent == "codex-headless" and session.allows_tools)
    call = session.program.call_shell(f"sh {name}", escalate=escalate)
    return f"run it {session.model.plan(call, 'Ran it.')}"


def verify_approval(stack: Stack, agent: str) -> None:
    session = stack.session(agent)
    run_id = session.submit(_script(session, "touch approved"))
    question = eventually(
        lambda: session.client.run(run_id).get("question"), within=SECONDS, every=0.3, description="a question"
    )
    assert ".sh" in question["text"]
    assert not (session.repository / "approved").exists()
    assert session.wait(run_id)["output"] == "Ran it."
    assert (session.repository / "approved").exists()


def verify_tool_and_diff(stack: Stack, agent: str) -> None:
    session = stack.tool_session(agent)
    run = session.complete(_script(session, "echo hello > greeting.txt"))
    assert run["output"] == "Ran it."
    assert session.outcomes(run, "tool") == ["completed"]
    reported_calls = 1 if agent == "opencode-acp" else 2  # It reports only the last model call of a turn.
    assert run["usage"]["output_tokens"] == reported_calls * TOKENS
    patch = session.client.diff(run["id"])
    assert patch.count(b"diff --git") == 1
    subprocess.run(["git", "apply", "--reverse"], input=patch, cwd=session.repository, check=True)
    assert not (session.repository / "greeting.txt").exists()


def verify_denial(stack: Stack, agent: str) -> None:
    session = stack.session(agent)
    run = session.wait(session.submit(_script(session, "touch denied")), allow=False)
    assert session.outcomes(run, "tool") == ["denied"], session.client.steps(run["id"])
    assert not (session.repository / "denied").exists()
    if agent in ("claude-code", "codex-acp", "codex-direct"):  # Their turn ends at the refusal.
        assert (run["status"], run["warnings"]) == ("completed", [REFUSAL_WARNING])
    elif agent in ("claude-code-acp", "claude-code-direct"):
        assert (run["status"], run["warnings"]) == ("completed", [])


def verify_cancel(stack: Stack, agent: str) -> None:
    session = stack.session(agent)
    run_id = session.start_blocked(unique())
    assert session.client.run(run_id)["status"] == "running"
    session.client.cancel(run_id)
    run = session.wait(run_id)
    assert (run["status"], run["output"] or "") == ("cancelled", "")
    stack.model.let_go()
    assert session.complete("continue [[say:Back.]]")["output"] == "Back."


def verify_steering(stack: Stack, agent: str) -> None:
    session, word = stack.session(agent), unique()
    run_id = session.start_blocked(unique())
    receipt = session.client.steer(session.id, f"also consider {word}")
    assert agent != "claude-code" or receipt["delivery"] == "delivered"
    stack.model.let_go()
    assert word in session.wait(run_id)["output"]


def verify_rollback(stack: Stack, agent: str) -> None:
    session, kept, voided, last = stack.session(agent), unique(), unique(), unique()
    session.complete(f"remember {kept}")
    run_id = session.start_blocked(voided)
    replacement = session.submit(f"instead {last}", on_busy="rollback")
    assert session.wait(run_id)["voided"]
    stack.model.let_go()
    run = session.wait(replacement)
    assert run["status"] == "completed", run["error"]
    assert voided not in session.history(last)
    assert (kept in session.history(last)) != matches(agent, NO_REWIND), session.client.attempts(replacement)


def _assert_ends(session: AgentSession, run_id: str, status: str, code: str) -> None:
    run = session.wait(run_id)
    assert (run["status"], (run["error"] or {}).get("code")) == (status, code), (run["error"], run["output"])
    assert not run["output"]


def verify_context_too_long(stack: Stack, agent: str) -> None:
    session = stack.new_session(agent)
    if matches(agent, COMPACTS):
        assert session.complete("too much [[fail:400]]")["output"].startswith("ANSWER")
    else:
        _assert_ends(session, session.submit("too much [[fail:400]]"), "failed", "provider_context_too_long")
    assert session.complete("less [[say:Better.]]")["output"] == "Better."


def _assert_hung_call_ends(stack: Stack, agent: str, option: str, code: str) -> None:
    """Assert that the timeout ends a call that reached the model. A slow start can use up a short timeout."""
    session = stack.session(agent)
    for seconds in (8, 24, 72):
        word = unique()
        stack.model.hold(word)
        _assert_ends(session, session.submit(f"think about {word}", **{option: seconds}), "timed_out", code)
        if stack.model.requests_containing(word):
            return
    pytest.fail("every run timed out before it called the model")


def verify_idle_timeout(stack: Stack, agent: str) -> None:
    _assert_hung_call_ends(stack, agent, "idle_timeout", "idle_timeout")


def verify_model_timeout(stack: Stack, agent: str) -> None:
    _assert_hung_call_ends(stack, agent, "model_timeout_seconds", "model_timeout")


def verify_step_timeout(stack: Stack, agent: str) -> None:
    session = stack.tool_session(agent)
    prompt = _script(session, "sleep 600")
    run_id = session.submit(prompt, step_timeout=20)
    if (session.wait(run_id)["error"] or {}).get("code") == "model_timeout":  # The program was still starting.
        run_id = session.submit(_script(session, "sleep 600"), step_timeout=60)
    _assert_ends(session, run_id, "timed_out", "step_timeout")


def verify_forced_cancel(stack: Stack, agent: str) -> None:
    session = stack.tool_session(agent)
    run_id = session.submit(_script(session, "setsid sleep 600 & sleep 600"))
    eventually(
        lambda: session.poll(run_id) or processes_in(session.repository).count("sleep") == 2,
        within=SECONDS,
        every=0.5,
        description="both children run",
    )
    session.client.cancel(run_id, force=True)
    assert session.wait(run_id)["status"] == "cancelled"
    assert "sleep" not in processes_in(session.repository)


def verify_recovery(stack: Stack, agent: str) -> None:
    session, kept, interrupted = stack.session(agent), unique(), unique()
    session.complete(f"remember {kept}")
    run_id = session.start_blocked(interrupted)
    stack.fleet.kill("worker-1")
    try:
        eventually(
            lambda: not processes_in(session.repository), within=SECONDS, every=0.3, description="the agent is gone"
        )
    finally:
        stack.model.requests.clear()
        stack.model.let_go()
        stack.fleet.restart("worker-1")
    run = session.wait(run_id)
    assert run["status"] == "completed", run["error"]
    assert kept in session.history(interrupted)
    if matches(agent, KEEPS_PROMPT):
        assert session.history(interrupted).count(interrupted + REPEAT_NOTE) == 1
    else:
        assert session.history(interrupted).count(interrupted) == 1


def verify_message(stack: Stack, agent: str) -> None:
    session, word = stack.session(agent), unique()
    client = session.client
    client.update_session(session.id, wake="eager")
    sent = client.send_to_session(session.id, f"what about {word}")["id"]
    eventually(
        lambda: client.session_message(session.id, sent)["state"] == "acked",
        within=SECONDS,
        every=0.3,
        description="an ack",
    )
    assert word in session.wait(client.session_message(session.id, sent)["run_id"])["output"]
    assert session.history(word).count(f"Message {sent} from ") == 1


def verify_wrong_key(stack: Stack, agent: str) -> None:
    session = stack.new_session(agent, key=WRONG_KEY)
    _assert_ends(session, session.submit("hello"), "failed", "provider_authentication")


def _impatient_session(stack: Stack, agent: str, **options: str) -> AgentSession:
    """Return a session whose program gives up on a failing provider soon, where it can be told to."""
    session = stack.new_session(agent, CLAUDE_CODE_MAX_RETRIES="1", **options)
    (session.repository / ".gemini").mkdir()
    (session.repository / ".gemini" / "settings.json").write_text('{"general": {"maxAttempts": 2}}')
    (session.repository / ".qwen").mkdir()
    (session.repository / ".qwen" / "settings.json").write_text('{"model": {"generationConfig": {"maxRetries": 0}}}')
    return session


def verify_rate_limit(stack: Stack, agent: str) -> None:
    session = _impatient_session(stack, agent)
    _assert_ends(session, session.submit("hello [[fail:429]]"), "failed", "provider_rate_limit")


def verify_unavailable(stack: Stack, agent: str) -> None:
    session = _impatient_session(stack, agent)
    _assert_ends(session, session.submit("hello [[fail:500]]"), "failed", "provider_unavailable")


def verify_unreachable(stack: Stack, agent: str) -> None:
    with socket.socket() as closed:  # A bound port without a listener refuses connections.
        closed.bind(("127.0.0.1", 0))
        session = _impatient_session(stack, agent, url=f"http://127.0.0.1:{closed.getsockname()[1]}")
        _assert_ends(session, session.submit("hello"), "failed", "provider_unavailable")


def verify_check(stack: Stack, agent: str) -> None:
    env = {
        **os.environ,
        "OAH_WORKER__PATH": path(*chosen(), *chosen_adapters()),
        "OAH_DATA_DIR": str(stack.root / "check"),
    }
    done = subprocess.run(
        [Path(sys.executable).with_name("oah"), "agent", "check", agent, "--json"], env=env, capture_output=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert [turn["status"] for turn in json.loads(done.stdout)["items"][0]["turns"]] == ["completed", "failed"]
