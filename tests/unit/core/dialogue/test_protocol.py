"""Test how ACP messages become replies, errors, steps, questions and usage."""

import re

import pytest

from oah.adapters.agents.profiles import load_profiles
from oah.core.dialogue.protocol.permissions import PermissionOption, PermissionPrompt
from oah.core.dialogue.protocol.rules import parse_protocol_rules
from oah.core.dialogue.protocol.steps import StepLog
from oah.core.dialogue.protocol.turn import RpcError, TurnEnding, TurnState
from oah.core.dialogue.protocol.usage import UsageMeter, parse_tokens
from oah.core.model.providers.usage import Usage
from oah.core.policy.runs import auto_answer
from oah.core.policy.runs.answer_schema import parse_answer_rules
from oah.errors import InvalidRequest

PROFILES = load_profiles()
END = {"stopReason": "end_turn"}
SYSTEM_ERROR = {"sessionUpdate": "session_info_update", "_meta": {"codex": {"threadStatus": {"type": "systemError"}}}}
OPTIONS = [PermissionOption(kind, kind, "Allow") for kind in ("allow_always", "reject_once", "allow_once")]


def say(text: str, message_id: str | None = None) -> dict:
    return {"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": text}, "messageId": message_id}


def tool(call_id: str, status: str) -> dict:
    return {"sessionUpdate": "tool_call_update", "toolCallId": call_id, "kind": "execute", "status": status}


def play(*updates: dict, program: str = "gemini") -> TurnState:
    state = TurnState(parse_protocol_rules(PROFILES[f"{program}-acp"].tables.get("acp", {}), source=program))
    for update in updates:
        state.apply(update)
    return state


@pytest.mark.parametrize(
    "updates",
    [
        [say("Let me look."), tool("a", "completed"), say("Do"), say("ne")],
        [say("Summary", "1"), say("Done", "2"), say("", "3")],
        [say("Done"), tool("a", "completed")],
        [{**say("Hmm"), "sessionUpdate": "agent_thought_chunk"}, say("Done")],
    ],
)
def test_reply_is_the_last_message(updates: list[dict]) -> None:
    assert play(*updates).end(END) == TurnEnding("Done")


@pytest.mark.parametrize(
    ("program", "updates", "response", "code", "message"),
    [
        ("claude-code", [say("401 Bad key")], RpcError(-32000, "Sign in"), "provider_authentication", "401 Bad key"),
        ("codex", [SYSTEM_ERROR, say("Full context window")], END, "provider_context_too_long", "context window"),
        ("copilot", [say("Info: Request failed"), say("Error: HTTP 429")], END, "provider_rate_limit", "HTTP 429"),
        ("copilot", [say("Error: rejected the prompt as too long")], END, "provider_context_too_long", "too long"),
        ("qwen", [], RpcError(-32603, "Internal error", {"details": "500 down"}), "provider_unavailable", "500 down"),
        ("gemini", [], RpcError(-32602, "Invalid params"), "agent_failed", "Invalid params"),
        ("gemini", [], {"stopReason": "max_tokens"}, "agent_stopped", "max_tokens"),
        ("gemini", [], {"stopReason": "cancelled"}, "agent_stopped", "cancelled"),
        ("gemini", [], END, "no_reply", "without a reply"),
    ],
)
def test_failure_is_typed(program: str, updates: list[dict], response: object, code: str, message: str) -> None:
    ending = play(*updates, program=program).end(response)
    assert (ending.error_code, ending.reply) == (code, "")
    assert message in ending.error_message


def test_reply_that_quotes_an_error_is_a_success() -> None:
    ending = play(say("Error: 401"), say(" means a bad key"), program="copilot").end(END)
    assert ending == TurnEnding("Error: 401 means a bad key")


def test_model_steps_cover_the_time_between_tool_calls() -> None:
    updates = tool("a", "pending"), tool("b", "pending"), tool("a", "failed"), *[tool("b", "completed")] * 2
    assert [(step.kind, step.outcome) for step in play(*updates).steps.take_reports()] == [
        ("model", None),
        ("model", "completed"),
        ("tool", None),
        ("tool", None),
        ("tool", "failed"),
        ("tool", "completed"),
        ("model", None),
    ]


@pytest.mark.parametrize(("program", "name"), [("codex", "mcp__oah__wait"), ("gemini", None)])
def test_step_names_the_mcp_tool_in_its_input_if_the_profile_says_so(program, name) -> None:
    state = play(tool("1", "pending") | {"rawInput": {"server": "oah", "tool": "wait"}}, program=program)
    assert state.steps.take_reports()[-1].data.get("mcp_tool") == name


def test_model_step_starts_only_when_a_script_has_returned_its_results() -> None:
    calls = [tool(name, status) for name in ("exec-1", "exec-2") for status in ("pending", "completed")]
    state = play(*calls, program="codex")
    [_, _, *reports] = state.steps.take_reports()
    assert [(step.kind, step.data["scripted"]) for step in reports] == [("tool", True)] * 4
    state.apply({"sessionUpdate": "usage_update"})
    assert [(step.kind, step.outcome) for step in state.steps.take_reports()] == [("model", None)]


@pytest.mark.parametrize(("command", "chosen"), [("ls", "allow_once"), ("git push", "reject_once"), ("make", None)])
def test_rules_match_the_command_and_choose_a_one_time_option(command: str, chosen: str | None) -> None:
    tables = [{"action": "allow", "matches": "^ls$"}, {"action": "deny", "matches": "^git push"}]
    rules = auto_answer.AnswerRules(parse_answer_rules(tables, re.compile, source="test"))
    prompt = PermissionPrompt({"kind": "execute", "title": "ls", "rawInput": {"command": command}}, OPTIONS)
    decision = auto_answer.decide(prompt.question, rules)
    assert (None if decision == auto_answer.AskUser() else prompt.select(decision.choice).kind) == chosen


def test_truncated_question_is_not_offered_to_patterns() -> None:
    assert not PermissionPrompt({"title": "x" * 300_000}, OPTIONS).question.whole


@pytest.mark.parametrize(("sent", "generated"), [(100, 20), (30, 20), (100, 15), (30, 15)])
def test_cached_and_reasoning_tokens_are_counted_once(sent: int, generated: int) -> None:
    report = {"totalTokens": 120, "cachedReadTokens": 60, "cachedWriteTokens": 10, "thoughtTokens": 5}
    usage = parse_tokens({**report, "inputTokens": sent, "outputTokens": generated})
    assert usage == Usage(input_tokens=100, output_tokens=20, cached_tokens=60)


def test_running_totals_become_usage_per_turn() -> None:
    meter = UsageMeter(cumulative_tokens=True)
    for total, cost, tokens, charged in [(10, 0.1, 10, 0.1), (30, 0.3, 20, 0.2), (5, 0, 5, None)]:
        meter.observe({"cost": {"amount": cost, "currency": "USD"}})
        usage = meter.take({"usage": {"inputTokens": total, "outputTokens": total}})
        assert usage == Usage(input_tokens=tokens, output_tokens=tokens, cost_usd=charged)


def test_resumed_session_is_not_charged_for_earlier_runs() -> None:
    meter = UsageMeter(cumulative_tokens=False)
    meter.observe({"_meta": {"usage": {"inputTokens": 5, "outputTokens": 5}}})
    meter.skip_history()
    for total, charged in [(7, None), (9, 2)]:
        meter.observe({"cost": {"amount": total, "currency": "USD"}})
        assert meter.take({}) == Usage(cost_usd=charged)


@pytest.mark.parametrize("table", [{"mod": "x"}, {"mode": 1}, {"failure_update": "a if b"}, {"transcript": "../x"}])
def test_invalid_table_names_the_file_and_key(table: dict) -> None:
    with pytest.raises(InvalidRequest, match=f"my.toml.*{next(iter(table))}"):
        parse_protocol_rules(table, source="my.toml")


@pytest.mark.parametrize("given", [None, {"filePath": "a.py", "oldString": "x", "newString": "y"}])
def test_step_has_its_edits_with_or_without_raw_input(given):
    steps = StepLog()
    content = [{"type": "diff", "path": "a.py", "oldText": "x", "newText": "y"}]
    steps.update_tool({**tool("a", "completed"), "kind": "edit", "rawInput": given, "content": content})
    end = [each for each in steps.take_reports() if each.call_id == "a"][-1]
    assert end.data["edits"] == [{"path": "a.py", "old": "x", "new": "y"}]


@pytest.mark.parametrize(("kind", "placeholders"), [("execute", []), ("other", ["Title"])])
def test_step_reports_each_new_input_and_waits_for_it_if_its_tool_always_has_some(kind, placeholders):
    steps = StepLog()
    steps.update_tool({**tool("a", "pending"), "kind": kind, "name": "Bash", "title": "Title", "rawInput": {}})
    assert steps.has_open_tools
    partial, whole = {"command": "make"}, {"command": "make", "run_in_background": True}
    for given in (partial, partial, None, whole):
        steps.update_tool({"toolCallId": "a", "rawInput": given})
    reported = [each.data["input"] for each in steps.take_reports() if each.name == "Bash"]
    assert reported == [*placeholders, partial, whole]


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("/bin/bash -lc 'touch a\ntouch b'", "touch a\ntouch b"),
        ("/bin/bash -lc 'touch a' && rm b", "/bin/bash -lc 'touch a' && rm b"),
        ("/tmp/bash -lc 'touch a'", "/tmp/bash -lc 'touch a'"),
        ("bash -c 'touch a'", "bash -c 'touch a'"),
    ],
)
def test_permission_question_shows_the_script_of_a_login_shell(command, shown):
    question = PermissionPrompt({"kind": "execute", "rawInput": {"command": command}}, OPTIONS).question
    assert (question.text.partition("\n")[2], question.commands) == (shown, (shown,))
