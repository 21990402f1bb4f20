"""Test the ACP driver against a scripted program. The conformance suite covers the real ones."""

import json
import os
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.agents.host_client.connection import boottime
from oah.adapters.agents.logs.checkpoint import REPEAT_NOTE
from oah.adapters.agents.protocol import pipes
from oah.core.model.storage.checkpoint import Approval, OpenTurn
from oah.core.policy.runs.auto_answer import Action, CallRule
from oah.errors import AgentError, InvalidRequest, LeaseError
from oah.ports.agent import TurnRequest
from oah.ports.store.fleet.commands import InputDelivery
from oah.testing import processes
from tests.support import eventually
from tests.support.agents import acp_agent
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import Bench, bench, sleep_argument, sleeping_pids

pytestmark = pytest.mark.expensive

PROGRAM = json.dumps([sys.executable, "-I", "-S", acp_agent.__file__])
SIGNALS = """[signals]
files = ["{ref}.jsonl"]
prompt = { when = "prompt", text = "prompt" }
usage = { when = "tokens", input = "tokens" }
end = { when = "end" }
"""
LEVELS = '[options.permissions]\nplan.mode = "plan"\nask.mode = "ask"\nedit.mode = "edit"'
PROFILES = {
    "planning": f"argv = {PROGRAM}\n{LEVELS}",
    "minimal": f"argv = {PROGRAM}",
    "full": f'argv = {PROGRAM}\nsteer = true\n[acp]\ntranscript = "{{ref}}.jsonl"\nmode = "ask"\nauth_method = "key"',
    "continuing": f'argv = {PROGRAM}\n[acp]\ntranscript = "{{ref}}.jsonl"\ncontinues = true',
    "logging": f'argv = {PROGRAM}\n[acp]\ntranscript = "{{ref}}.jsonl"\ncontinues = true\n{SIGNALS}',
    "missing": 'argv = ["no-such-program"]',
    "crashing": 'argv = ["sh", "-c", "echo unknown flag >&2; exit 2"]',
    "silent": 'argv = ["sleep", "60"]\nready_seconds = 0.3',
}
REQUEST = TurnRequest(run_id="run_1", attempt=1, input="", timeout=timedelta(seconds=30))


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    directory = tmp_path_factory.mktemp("acp")
    for name, text in PROFILES.items():
        (directory / f"{name}.toml").write_text(f'name = "{name}"\nkind = "acp"\n{text}')
    with bench(directory, profiles=directory) as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared.fresh()
    shared.close_agents()


def script(*actions: list) -> str:
    return json.dumps(actions)


def test_reply_is_exact_streamed_and_recorded(harness: Bench) -> None:
    agent, control, delivered = harness.open("minimal"), HeldTurn(), []
    text = "# Title\r\n\n\t**é☃** \x1b[0m " + "x" * 500_000 + "\n"
    result = harness.turn(agent, text, control=control, delivered=delivered.append)
    assert (result.status, result.source, result.keep_warm, delivered) == ("completed", "acp", True, ["confirmed"])
    assert result.output == control.text == text
    assert not result.usage
    result = harness.turn(agent, script(["say", "ab", 2]))
    assert b"abab" in harness.blobs.get(result.recording)
    assert "abab" in agent.live_view.screen().text


def test_burst_of_text_and_calls_is_reported_in_order(harness: Bench) -> None:
    class Ordered(HeldTurn):
        def on_step(self, report):
            if report.kind == "tool":
                self.on_output(")" if report.outcome else "(")

    actions = []
    for name in "abcdef":
        call = {"sessionUpdate": "tool_call", "toolCallId": name, "status": "completed"}
        actions += [["say", name], ["update", call]]
    control = Ordered()
    harness.turn(harness.open("minimal"), script(*actions), control=control)
    assert "".join(control.text.split()) == "a()b()c()d()e()f()"


def test_stray_output_and_unknown_messages_are_tolerated(harness: Bench) -> None:
    actions = ["request", "fs/read_text_file"], ["shell", "echo banner"], ["update", {"sessionUpdate": ["new"]}]
    result = harness.turn(harness.open("minimal"), script(*actions))
    assert (result.status, result.output) == ("completed", "Method not found")


def test_parallel_permission_requests_become_consecutive_questions(harness: Bench) -> None:
    agent, control = harness.open("minimal"), HeldTurn()
    control.answers = ["always"]
    result = harness.turn(agent, script(["ask", "ls", "make", "git push"]), control=control)
    assert (result.status, result.question.text.splitlines()[1], agent.warm) == ("waiting", "make", False)
    with pytest.raises(InvalidRequest, match="does not identify a choice"):
        agent.resume(REQUEST, "maybe", control)
    with ThreadPoolExecutor(1) as other_slot:
        assert other_slot.submit(agent.resume, REQUEST, "yes", control).result().question.text.endswith("git push")
    assert agent.resume(REQUEST, "no", control).output == "allow_always,allow_once,reject_once"
    ended = {step.call_id: step.outcome for step in control.steps if step.kind == "tool"}
    assert ended == {"ls": "completed", "make": "completed", "git push": "denied"}


def test_cancel_keeps_the_process(harness: Bench) -> None:
    agent, control = harness.open("minimal"), HeldTurn(cancel_when="partial")
    request = TurnRequest(run_id="run_0", attempt=1, input=script(["say", "partial"], ["wait"]))
    result = agent.run_turn(request, control)
    assert (result.status, result.output, result.keep_warm) == ("cancelled", "partial", True)
    assert harness.turn(agent, script(["ask", "ls"])).status == "waiting"
    result = agent.resume(REQUEST, None, control)
    assert (result.status, result.output, result.keep_warm) == ("cancelled", "dismissed", True)
    assert harness.turn(agent, "next").output == "next"


def test_program_that_ignores_a_cancel_is_killed(harness: Bench) -> None:
    text = script(["say", "go"], ["shell", f"setsid sleep {sleep_argument(7401)}"])
    result = harness.turn(harness.open("minimal"), text, control=HeldTurn(cancel_when="go"))
    assert (result.status, result.keep_warm, sleeping_pids(7401)) == ("cancelled", False, [])


def test_forced_cancel_kills_commands_that_the_program_leaves_running(harness: Bench) -> None:
    class Forced(HeldTurn):
        def kill_after(self) -> timedelta:
            return timedelta(seconds=30)

    text = script(["shell", f"setsid sleep {sleep_argument(7402)} &"], ["say", "go"], ["wait"])
    result = harness.turn(harness.open("minimal"), text, control=Forced(cancel_when="go"))
    assert (result.status, result.tree_empty, sleeping_pids(7402)) == ("cancelled", True, [])


@pytest.mark.journey
def test_cancel_kills_a_program_whose_tool_call_stays_open(harness: Bench) -> None:
    text = script(["update", {"sessionUpdate": "tool_call", "toolCallId": "a"}], ["say", "go"], ["wait"])
    result = harness.turn(harness.open("minimal"), text, control=HeldTurn(cancel_when="go"))
    assert (result.status, result.tree_empty) == ("cancelled", True)


def test_idle_timeout_kills_a_silent_program(harness: Bench) -> None:
    result = harness.turn(harness.open("minimal"), script(["wait"]), idle=timedelta(seconds=0.3))
    assert (result.status, result.error_code, result.tree_empty) == ("timed_out", "idle_timeout", True)


@pytest.mark.release
def test_lease_expiry_kills_the_program(harness: Bench) -> None:
    with pytest.raises(LeaseError):
        harness.turn(harness.open("minimal", deadline_boottime=boottime() + 10), script(["wait"]))
    eventually(lambda: not harness.host.live_agent_ids())


@pytest.mark.journey
def test_steering_reaches_the_running_turn(harness: Bench) -> None:
    agent, patience = harness.open("full"), timedelta(seconds=30)
    with ThreadPoolExecutor(1) as pool:
        delivery = pool.submit(agent.steer, "use tabs", patience)
        assert harness.turn(agent, script(["wait"])).output == "use tabs"
    assert delivery.result() is InputDelivery.DELIVERED
    assert harness.open("minimal").steer("use tabs", patience) is InputDelivery.UNSUPPORTED


def test_close_from_another_thread_ends_the_turn(harness: Bench) -> None:
    agent, control = harness.open("minimal"), HeldTurn()
    with ThreadPoolExecutor(1) as pool:
        turn = pool.submit(harness.turn, agent, script(["say", "go"], ["wait"]), control=control)
        eventually(lambda: control.text)
        assert agent.close(timedelta(0))
    assert (turn.result().status, turn.result().keep_warm) == ("failed", False)


def test_provider_error_fails_the_run_and_keeps_the_process(harness: Bench) -> None:
    result = harness.turn(
        harness.open("minimal"), script(["respond", {"error": {"code": 429, "message": "Slow down"}}])
    )
    assert (result.error_code, result.error_message, result.keep_warm) == ("provider_rate_limit", "Slow down", True)


def test_missing_attachment_fails_the_run_and_keeps_the_process(harness: Bench) -> None:
    result = harness.turn(harness.open("minimal"), "go", options={"attachments": [{"name": "big", "sha256": "0"}]})
    assert (result.error_code, result.keep_warm) == ("input_rejected", True)
    assert "upload it to the session first" in result.error_message


@pytest.mark.parametrize("code", [0, 3])
def test_exit_during_a_turn_is_a_failure(harness: Bench, code: int) -> None:
    result = harness.turn(harness.open("minimal"), script(["say", "half"], ["shell", "echo oops >&2"], ["exit", code]))
    assert (result.status, result.error_code, result.output) == ("failed", "agent_exited", "half")
    assert result.error_message.endswith(f"status {code} during the turn: oops")


def test_oversized_message_fails_the_run(harness: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pipes, "MAX_MESSAGE_BYTES", 10_000)
    result = harness.turn(harness.open("minimal"), script(["say", "x", 100_000]))
    assert (result.error_code, result.tree_empty) == ("agent_protocol_error", True)


def test_slash_command_is_text_without_consent(harness: Bench) -> None:
    agent = harness.open("minimal")
    assert harness.turn(agent, " /logout").output == "\\/logout"
    assert harness.turn(agent, "/compact", command=True).output == "/compact"
    assert harness.turn(agent, "/src/a.py fails").output == "/src/a.py fails"


@pytest.mark.parametrize(
    ("profile", "voided", "kind", "history"),
    [
        ("minimal", "", "resumed", "one,two"),
        ("full", "run_2", "resumed", "one"),
        ("minimal", "run_2", "fresh", "empty"),
    ],
)
def test_new_process_resumes_without_a_rolled_back_turn(
    harness: Bench, tmp_path: Path, profile: str, voided: str, kind: str, history: str
) -> None:
    first = harness.open(profile, home=str(tmp_path))
    harness.turn(first, "one")
    ref = harness.turn(first, "two").session_ref
    first.close(timedelta(0))
    second = harness.open(profile, home=str(tmp_path), session_ref=ref, is_voided=lambda run: run == voided)
    assert (second.resume_info.kind, harness.turn(second, script(["history"])).output) == (kind, history)


@pytest.mark.journey
@pytest.mark.parametrize(
    ("profile", "responses", "code", "message"),
    [
        ("missing", {}, "program_not_found", "no-such-program"),
        ("crashing", {}, "agent_not_ready", "status 2 during startup: unknown flag"),
        ("silent", {}, "agent_not_ready", "no response after 0.3 s"),
        ("minimal", {}, "resume_refused", "Resource not found"),
        ("minimal", {"initialize": {"result": {"protocolVersion": 9}}}, "agent_not_ready", "ACP version 9"),
        ("full", {"authenticate": {"error": {"code": -32000}}}, "provider_authentication", "with 'key'"),
        ("full", {"session/load": {"result": {}}, "session/set_mode": {"error": {}}}, "agent_not_ready", "mode 'ask'"),
    ],
)
def test_failed_start_names_its_cause(harness: Bench, profile: str, responses: dict, code: str, message: str) -> None:
    with pytest.raises(AgentError, match=message) as caught:
        harness.open(profile, session_ref="unknown", env={"RESPONSES": json.dumps(responses)})
    assert caught.value.code == code


@pytest.mark.parametrize(("actions", "kept"), [([], False), ([["say", "half"]], True)])
def test_repeated_run_keeps_its_earlier_prompt_only_if_it_was_answered(
    harness: Bench, tmp_path: Path, actions: list, kept: bool
) -> None:
    first = harness.open("full", home=str(tmp_path))
    harness.turn(first, "one")
    ref = harness.turn(first, script(*actions, ["exit", 1])).session_ref
    second = harness.open("full", home=str(tmp_path), session_ref=ref, run_id="run_2")
    repeated = second.run_turn(TurnRequest(run_id="run_2", attempt=2, input="again"), HeldTurn())
    assert repeated.output == "again" + (REPEAT_NOTE if kept else "")
    history = harness.turn(second, script(["history"])).output
    assert (history.startswith("one"), "exit" in history) == (True, kept)


def test_continued_turn_survives_a_second_interruption_and_rolls_back_whole(harness: Bench, tmp_path: Path) -> None:
    def reopen(**options):
        return harness.open("continuing", home=str(tmp_path), session_ref=ref, **options)

    def interrupt(agent, attempt, *actions, **options):
        text = script(*actions, ["exit", 1])
        request = TurnRequest(run_id="run_2", attempt=attempt, input=text, turn="key", **options)
        return agent.run_turn(request, HeldTurn()).session_ref

    first = harness.open("continuing", home=str(tmp_path))
    harness.turn(first, "one")
    ref = interrupt(first, 1, ["say", "half"])
    for attempt, actions, answered_in in ((2, [], 1), (3, [["say", "more"]], 1), (4, [], 3)):
        agent = reopen(run_id="run_2")
        assert agent.resume_info.open_turn == OpenTurn("key", answered_in)
        interrupt(agent, attempt, *actions, continues=True)
    later = reopen(run_id="run_3", is_voided=lambda run: run == "run_2")
    assert (later.resume_info.open_turn, harness.turn(later, script(["history"])).output) == (None, "one")


@pytest.mark.journey
def test_turn_after_a_continued_one_is_not_marked_as_a_repeat(harness: Bench, tmp_path: Path) -> None:
    request = TurnRequest(run_id="run_1", attempt=1, input=script(["say", "half"], ["exit", 1]), turn="key")
    ref = harness.open("continuing", home=str(tmp_path)).run_turn(request, HeldTurn()).session_ref
    agent = harness.open("continuing", home=str(tmp_path), session_ref=ref, run_id="run_1")
    agent.run_turn(replace(request, attempt=2, input="notice", continues=True, goes_on=True), HeldTurn())
    assert agent.run_turn(replace(request, attempt=2, input="fix it", turn=""), HeldTurn()).output == "fix it"


@pytest.mark.journey
def test_approval_answers_only_the_same_call_in_the_same_directory_once(harness: Bench) -> None:
    def ask(agent, *commands, directory="/a", approval=None):
        actions = [["log", {"id": command, "cwd": directory}] for command in commands]
        text = script(*actions, *(["ask", command] for command in commands))
        control, request = HeldTurn(), replace(REQUEST, input=text, approval=approval)
        result = agent.run_turn(request, control)
        call = agent.identify_only_call()
        asked = 0
        while result.status == "waiting":
            asked, result = asked + 1, agent.resume(request, "no", control)
        return call, asked

    agent = harness.open("continuing")
    approval = Approval(ask(agent, "make")[0], "1")
    assert ask(agent, "make", approval=approval) == (None, 0)
    assert ask(agent, "make", "make", approval=approval)[1] == 1
    assert ask(agent, "ls", "make", approval=approval)[1] == 2
    assert ask(agent, "make", directory="/b", approval=approval)[1] == 1


@pytest.mark.parametrize(
    ("profile", "actions"),
    [
        ("minimal", [["ask", "make"]]),
        ("continuing", [["ask", "make", "ls"]]),
        ("continuing", [["update", {"sessionUpdate": "tool_call", "toolCallId": "other"}], ["ask", "make"]]),
    ],
)
def test_turn_that_cannot_continue_or_has_other_calls_stays_awake(harness: Bench, profile, actions) -> None:
    agent = harness.open(profile)
    assert harness.turn(agent, script(*actions)).status == "waiting"
    eventually(lambda: agent.identify_only_call() is None)


@pytest.mark.journey
def test_usage_that_is_logged_after_the_question_is_reported_before_sleep(harness: Bench, tmp_path: Path) -> None:
    agent, progress = harness.open("logging", home=str(tmp_path)), []
    text = script(["log", {"prompt": "work"}], ["log", {"tokens": 2}], ["ask", "make"])
    assert agent.run_turn(replace(REQUEST, input=text, progressed=progress.append), HeldTurn()).status == "waiting"
    with (tmp_path / f"{agent.resume_info.session_ref}.jsonl").open("a") as transcript:
        transcript.write('{"tokens": 5}\n')
    assert agent.identify_only_call() is not None
    assert progress[-1].usage.input_tokens == 7


@pytest.mark.parametrize(
    ("level", "changes", "next_level", "next_run", "expected"),
    [
        ("edit", ["plan"], "edit", "run_2", "plan"),
        ("edit", ["plan", "ask"], "edit", "run_2", "edit"),
        ("ask", ["plan", "bypass"], "ask", "run_2", "ask"),
        ("ask", ["plan"], "edit", "run_2", "edit"),
        ("plan", ["bypass"], "plan", "run_1", "ask"),
        ("plan", ["bypass"], "plan", "run_2", "plan"),
    ],
)
def test_new_process_gets_plan_mode_or_that_of_its_level(
    harness: Bench, tmp_path: Path, level, changes, next_level, next_run, expected
) -> None:
    agent = harness.open("planning", home=str(tmp_path), options={"permissions": level})
    agent.run_turn(replace(REQUEST, input=script(*(["mode", each] for each in changes), ["exit", 1])), HeldTurn())
    agent = harness.open("planning", home=str(tmp_path), options={"permissions": next_level}, run_id=next_run)
    assert agent.run_turn(replace(REQUEST, run_id=next_run, input=script(["mode"])), HeldTurn()).output == expected


def test_level_plan_returns_a_warm_agent_to_plan_mode_for_each_run(harness: Bench) -> None:
    agent = harness.open("planning", options={"permissions": "plan"})
    request = replace(REQUEST, input=script(["mode"], ["mode", "ask"]))
    modes = [agent.run_turn(replace(request, run_id=run), HeldTurn()).output for run in ("run_1", "run_1", "run_2")]
    assert modes == ["plan", "ask", "plan"]


def test_unusable_mode_file_gives_plan_mode_and_a_warning(harness: Bench, tmp_path: Path) -> None:
    (tmp_path / ".oah-plan-mode.json").mkdir()
    agent = harness.open("planning", home=str(tmp_path), options={"permissions": "plan"})
    result = harness.turn(agent, script(["mode"], ["mode", "ask"]))
    assert (result.output, "will not outlast its process" in result.warnings[0]) == ("plan", True)


def test_close_lets_the_program_exit_and_leaks_no_descriptor(harness: Bench) -> None:
    before = processes.descriptors(os.getpid())
    agent = harness.open("minimal")
    assert agent.close(timedelta(seconds=30))
    assert agent.started_process.poll().exit_code == 0
    assert processes.descriptors(os.getpid()) <= before


def test_session_resume_is_used_without_load_session(harness: Bench) -> None:
    info = {"protocolVersion": 1, "agentCapabilities": {"sessionCapabilities": {"resume": {}}}}
    agent = harness.open("minimal", session_ref="kept", env={"RESPONSES": json.dumps({"initialize": {"result": info}})})
    assert (agent.resume_info.kind, agent.resume_info.session_ref) == ("resumed", "kept")


def test_temporary_load_error_does_not_discard_the_conversation(harness: Bench) -> None:
    responses = {"session/load": {"error": {"code": -32603, "message": "503 Service Unavailable"}}}
    with pytest.raises(AgentError) as error:
        harness.open("minimal", session_ref="kept", env={"RESPONSES": json.dumps(responses)})
    assert error.value.code == "provider_unavailable"


def test_run_warns_if_deny_rules_cannot_be_enforced(harness: Bench) -> None:
    agent = harness.open("minimal", call_rules=(CallRule(Action.DENY, "no-rm", "rm"),))
    assert harness.turn(agent, "no tools").warnings == ()
    call = {"sessionUpdate": "tool_call", "toolCallId": "1", "status": "completed"}
    assert "deny rules" in harness.turn(agent, script(["update", call])).warnings[0]
