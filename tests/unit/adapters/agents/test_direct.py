"""Test the direct clients with messages that the conformance suite cannot get from the real programs."""

import json
from contextlib import closing

import pytest

from oah.adapters.agents.protocol import pipes
from oah.core.dialogue.direct.codex import describe_item
from oah.core.dialogue.protocol.permissions import PermissionPrompt, list_edits
from oah.core.dialogue.protocol.turn import RpcError
from oah.errors import AgentError
from tests.support.agents.direct_program import Program

RESULT = {"type": "result", "subtype": "success"}
RULE = {"type": "addRules", "behavior": "allow", "rules": [{"toolName": "Bash", "ruleContent": "make *"}]}
EDITS = {"type": "setMode", "mode": "acceptEdits", "destination": "session"}
TASK = {"type": "system", "subtype": "task_started", "task_type": "local_agent", "task_id": "t"}
RUNNING = {"type": "system", "subtype": "session_state_changed", "state": "running"}
IDLE = RUNNING | {"state": "idle"}
STARTED = {"method": "turn/started", "params": {"threadId": "own", "turn": {"id": "turn_1"}}}


@pytest.fixture
def claude(tmp_path):
    with closing(Program("claude", tmp_path)) as program:
        program.client.initialize(subagents=False)
        program.send(acknowledge(program.receive()[0]))
        yield program


@pytest.fixture
def codex(tmp_path):
    with closing(Program("codex", tmp_path)) as program:
        yield program


def acknowledge(request):
    return {"type": "control_response", "response": {"subtype": "success", "request_id": request["request_id"]}}


def can_use(tool="Bash", **fields):
    request = {"subtype": "can_use_tool", "tool_name": tool, "tool_use_id": "1", "input": {"command": "make"}}
    return {"type": "control_request", "request_id": "r", "request": request | fields}


def edit(path, *suggestions):
    return can_use("Write", input={"file_path": path}, permission_suggestions=suggestions)


def approve(**fields):
    params = {"itemId": "1", "command": "/bin/bash -lc make", "cwd": "/w"}
    return {"id": 7, "method": "item/commandExecution/requestApproval", "params": params | fields}


def completed(thread="own", status="completed"):
    return {"method": "turn/completed", "params": {"threadId": thread, "turn": {"status": status}}}


def ask(request):
    return PermissionPrompt(request.params["toolCall"], request.options).question


@pytest.mark.parametrize("name", ["claude", "codex"])
def test_unknown_and_malformed_notifications_are_ignored(request, name):
    program = request.getfixturevalue(name)
    turn = program.client.prompt("work")
    stray = [b"banner\n", b"\xff\n", b"[" * 5000 + b"\n", [], {"type": "new"}, {"type": ["user"]}, {"method": "new"}]
    malformed = [{"type": "assistant", "message": {"content": [1]}}, {"method": "item/started", "params": {"item": 1}}]
    assert (program.send(*stray, *malformed, {"id": ["x"]}), turn.response, program.warnings) == ([], None, [])


def test_unknown_request_is_refused_with_a_warning_by_claude(claude):
    assert claude.send({"type": "control_request", "request_id": "r", "request": {"subtype": "may_i"}}) == []
    assert (claude.receive()[0]["response"]["subtype"], "'may_i'" in claude.warnings[0]) == ("error", True)


def test_unknown_request_is_refused_with_a_warning_by_codex(codex):
    assert codex.send({"id": 7, "method": "item/new/requestApproval"}) == []
    assert (set(codex.receive()[0]), "item/new/requestApproval" in codex.warnings[0]) == ({"id", "error"}, True)


def test_split_line_is_joined(codex):
    assert codex.send(b'{"method": "item/reasoning/') == []
    assert codex.send(b'textDelta"}\n') == [{"sessionUpdate": "agent_thought_chunk"}]


@pytest.mark.parametrize(
    ("name", "report"),
    [
        ("claude", {"type": "user", "message": {"content": [{"type": "tool_result", "tool_use_id": "1"}]}}),
        ("codex", {"method": "item/completed", "params": {"item": {"type": "fileChange", "id": "1"}}}),
    ],
)
def test_oversized_report_ends_its_call_with_a_warning(request, monkeypatch, name, report):
    program, line = request.getfixturevalue(name), json.dumps(report | {"file": "é" * 200}).encode()
    monkeypatch.setattr(pipes, "MAX_MESSAGE_BYTES", 200)
    for _ in range(2):
        [update] = program.send(line[:300])
        assert (update["toolCallId"], update["status"]) == ("1", "completed")
        assert program.send(line[300:600]) == []
        assert len(program.send(line[600:] + b"\n", report)) == 1
    assert ["exceeded 200 bytes" in each for each in program.warnings] == [True, True]


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("claude", can_use()),
        ("claude", RESULT),
        ("codex", approve()),
        ("codex", {"method": "item/started", "params": {"item": {"type": "fileChange", "id": "1"}}}),
    ],
)
def test_other_oversized_message_breaks_the_connection(request, monkeypatch, name, message):
    program = request.getfixturevalue(name)
    monkeypatch.setattr(pipes, "MAX_MESSAGE_BYTES", 200)
    with pytest.raises(AgentError, match="exceeded 200 bytes"):
        program.send(json.dumps(message | {"rest": "x" * 500}).encode()[:400])
    assert program.client.has_other_calls("1")


@pytest.mark.parametrize(
    ("message", "labels"),
    [
        (can_use(), ["Yes", "No"]),
        (can_use(permission_suggestions=[RULE]), ["Yes", "Always: Yes, and don't ask again for make * commands", "No"]),
        (edit("/work/a", EDITS), ["Yes", "Always: Yes, allow all edits during this session", "No"]),
        (edit("/work/.claude/settings.json", EDITS), ["Yes", "No"]),
        (edit("/work/a", EDITS, RULE), ["Yes", "No"]),
        (can_use("WebFetch", input={"url": "http://["}), ["Yes", "No"]),
        (can_use("mcp__notes__lookup", permission_suggestions=[RULE]), ["Yes", "No"]),
        (can_use("NewTool"), ["Yes", "Always: Yes, and don't ask again for NewTool commands", "No"]),
        (can_use(permission_suggestions=[RULE, EDITS]), ["Yes", "No"]),
        (can_use(permission_suggestions=[RULE, {"type": "new"}]), ["Yes", "No"]),
        (can_use(permission_suggestions=[RULE], matched_ask_rule={"source": "user"}), ["Yes", "No"]),
    ],
)
def test_claude_offers_a_lasting_permission_only_if_its_label_names_all_of_it(claude, message, labels):
    assert [choice.words for choice in ask(*claude.send(message)).choices] == labels


@pytest.mark.parametrize(
    ("answer", "behaviour", "grants"),
    [("yes", "allow", None), ("always", "allow", [RULE]), ("no", "deny", None), (None, "deny", None)],
)
def test_claude_gets_only_the_chosen_permission(claude, answer, behaviour, grants):
    [request] = claude.send(can_use(permission_suggestions=[RULE]))
    response = claude.choose(request, answer)["response"]["response"]
    assert (response["behavior"], response.get("updatedPermissions")) == (behaviour, grants)


def test_withdrawn_request_gets_no_answer(claude):
    [request] = claude.send(can_use(), {"type": "control_cancel_request", "request_id": "r"})
    claude.client.answer(request, {"outcome": {"optionId": "0"}})
    assert (request.response.done(), claude.receive()) == (True, [])


def test_claude_turn_ends_with_the_last_result_before_the_program_is_idle(claude):
    for _ in range(2):
        turn = claude.client.prompt("work")
        claude.send(IDLE, RUNNING, TASK, TASK | {"subtype": "task_notification"}, RESULT)
        claude.send(RESULT | {"stop_reason": "max_tokens"})
        assert turn.response is None
        claude.send(IDLE)
        assert (turn.response, claude.warnings) == ({"stopReason": "max_tokens"}, [])


def test_claude_turn_waits_for_a_subagent_that_the_state_misses(claude):
    for _ in range(2):
        turn = claude.client.prompt("work")
        claude.send(RUNNING, TASK, RESULT, IDLE)
        assert turn.response is None
        claude.send(RUNNING, TASK | {"subtype": "task_notification"}, RESULT | {"stop_reason": "max_tokens"}, IDLE)
        assert turn.response == {"stopReason": "max_tokens"}


@pytest.mark.parametrize("is_reported", [False, True])
def test_subagent_without_a_notification_counts_until_its_parents_next_request(claude, is_reported):
    turn = claude.client.prompt("work")
    request = {"type": "stream_event", "event": {"type": "message_start"}}
    ended = TASK | {"subtype": "task_updated", "patch": {"status": "completed", "end_time": 1}}
    claude.send(RUNNING, TASK, request, ended, *[request] * is_reported, RESULT, IDLE)
    assert (turn.response is not None) is is_reported


def test_claude_warns_of_a_failed_server(claude):
    servers = [{"name": name, "status": name} for name in ("connected", "pending", "failed")]
    claude.send({"type": "system", "subtype": "init", "session_id": "s", "mcp_servers": servers})
    assert claude.warnings == ["the MCP server failed did not start"]


def test_claude_turn_waits_for_steering(claude):
    turn = claude.client.prompt("work")
    claude.send(RUNNING)
    claude.client.steer("more")
    steering = claude.receive()[-1]
    claude.send(RESULT, IDLE, RUNNING, steering)
    assert turn.response is None
    claude.send(RESULT, IDLE)
    assert (turn.response, claude.client.steer("late").response) == ({"stopReason": "end_turn"}, {})


def test_claude_without_states_ends_at_its_result_and_warns_of_a_subagent(claude):
    turn = claude.client.prompt("work")
    claude.send(TASK, RESULT)
    assert (turn.response, "does not report when it is idle" in claude.warnings[0]) == (
        {"stopReason": "end_turn"},
        True,
    )


def test_result_of_earlier_work_does_not_end_a_queued_prompt(claude):
    turn = claude.client.prompt("work")
    lifecycle = {"type": "command_lifecycle", "command_uuid": claude.receive()[0]["uuid"]}
    claude.send(lifecycle | {"state": "queued"}, RESULT)
    assert turn.response is None
    claude.send(lifecycle | {"state": "started"}, RESULT)
    assert turn.response == {"stopReason": "end_turn"}


def test_cancel_ends_a_turn_that_only_waits_for_a_subagent_and_leaves_nothing_for_the_next(claude):
    turn = claude.client.prompt("work")
    claude.send(RUNNING, TASK, RESULT)
    claude.client.cancel()
    claude.send(acknowledge(claude.receive()[-1]), IDLE)
    assert turn.response == {"stopReason": "cancelled"}

    turn = claude.client.prompt("next")
    claude.send(IDLE, RUNNING)
    assert turn.response is None
    claude.send(RESULT, IDLE)
    assert turn.response == {"stopReason": "end_turn"}


@pytest.mark.parametrize(
    ("statuses", "is_ended"), [([401] * 6, True), ([401] * 5, False), ([503] * 10, False), ([503] * 6 + [401], False)]
)
def test_only_a_rejected_key_cuts_the_programs_retries_short(claude, statuses, is_ended):
    turn = claude.client.prompt("work")
    claude.receive()
    retry = {"type": "system", "subtype": "api_retry"}
    claude.send(RUNNING, *(retry | {"attempt": n, "error_status": each} for n, each in enumerate(statuses, 1)))
    claude.send(*map(acknowledge, claude.receive()), RESULT, IDLE)
    assert turn.response.code == 401 if is_ended else turn.response == {"stopReason": "end_turn"}
    turn = claude.client.prompt("next")
    claude.send(RUNNING, RESULT, IDLE)
    assert turn.response == {"stopReason": "end_turn"}


def test_cancel_forgets_the_input_that_it_removes_from_the_queue(claude):
    turn = claude.client.prompt("work")
    claude.send(RUNNING)
    claude.client.steer("more")
    claude.client.cancel()
    claude.send(acknowledge(claude.receive()[-1]), IDLE)
    assert turn.response == {"stopReason": "cancelled"}


def test_late_confirmation_of_a_cancel_does_not_end_the_next_turn(claude):
    claude.client.prompt("work")
    claude.client.cancel()
    interrupt = claude.receive()[-1]
    claude.send(RUNNING, RESULT, IDLE)
    turn = claude.client.prompt("next")
    claude.send(acknowledge(interrupt))
    assert turn.response is None


@pytest.mark.parametrize(("reason", "is_refusal"), [("No conversation found with ID a", True), ("Bad config", False)])
def test_only_a_missing_conversation_is_a_refusal_to_resume(tmp_path, reason, is_refusal):
    with closing(Program("claude", tmp_path, resume="a")) as program:
        startup = program.client.initialize(subagents=False)
        program.send({"type": "result", "is_error": True, "errors": [reason]})
        failed = program.client.load_session({}, replay=False) if is_refusal else startup
        assert (failed.response, isinstance(startup.response, RpcError)) == (RpcError(0, reason), not is_refusal)


@pytest.mark.parametrize(
    ("answer", "decision"), [("yes", "accept"), ("always", "acceptForSession"), ("no", "cancel"), (None, "cancel")]
)
def test_codex_gets_only_the_chosen_decision(codex, answer, decision):
    assert codex.choose(*codex.send(approve()), answer) == {"id": 7, "result": {"decision": decision}}


def test_codex_decision_that_is_unknown_is_not_offered(codex):
    question = ask(*codex.send(approve(availableDecisions=["acceptForever", {"new": {}}, "accept", "decline"])))
    assert [choice.words for choice in question.choices] == ["Yes", "No"]


@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({}, "(execute)?\nmake"),
        ({"command": "/tmp/sh -c make"}, "/tmp/sh -c make"),
        ({"networkApprovalContext": {"host": "a.example.test"}}, "a.example.test"),
        ({"additionalPermissions": {"fileSystem": {"write": ["/etc"]}}}, "/etc"),
    ],
)
def test_codex_question_shows_all_that_an_approval_allows(codex, fields, shown):
    assert shown in ask(*codex.send(approve(**fields))).text


@pytest.mark.parametrize(
    ("kind", "diff", "pairs"),
    [
        ("add", "a\n", [("", "a\n")]),
        ("delete", "a\n", [("a\n", "")]),
        ("update", "@@ -1,2 +1,2 @@\n a\n-b\n+c\n@@ -9 +9 @@\n--x\n+@@\n", [("a\nb\n", "a\nc\n"), ("-x\n", "@@\n")]),
    ],
)
def test_codex_file_change_becomes_old_and_new_text(kind, diff, pairs):
    item = {"type": "fileChange", "changes": [{"path": "a", "kind": {"type": kind}, "diff": diff}]}
    assert [(each["old"], each["new"]) for each in list_edits(describe_item(item, ended=False))] == pairs


def test_codex_turn_is_not_ended_by_an_earlier_turn_or_a_subagent(codex):
    turn = codex.client.prompt("work")
    codex.send(completed(), STARTED, completed("subagent"))
    assert turn.response is None
    codex.send(completed(status="interrupted"))
    assert turn.response == {"stopReason": "cancelled"}


def test_codex_works_until_its_last_thread_has_ended_and_a_cancel_reaches_that_thread(codex):
    codex.client.prompt("work")
    started = {"method": "turn/started", "params": {"threadId": "subagent", "turn": {"id": "turn_2"}}}
    assert [each["is_working"] for each in codex.send(STARTED, started, completed())] == [True, True, True]
    codex.receive()
    codex.client.cancel()
    assert [each["params"] for each in codex.receive()] == [{"threadId": "subagent", "turnId": "turn_2"}]
    assert [each["is_working"] for each in codex.send(completed("subagent"))] == [False]


@pytest.mark.parametrize(
    ("method", "params", "warnings"),
    [
        ("mcpServer/startupStatus/updated", {"name": "a", "status": "ready"}, []),
        (
            "mcpServer/startupStatus/updated",
            {"name": "a", "status": "failed", "error": "no such file"},
            ["the MCP server a did not start: no such file"],
        ),
        ("warning", {"message": "Skills were dropped."}, ["Skills were dropped."]),
        ("configWarning", {"summary": "Bad rules.", "details": None}, ["Bad rules."]),
        ("configWarning", {"summary": "Codex will use the bundled bubblewrap in the meantime."}, []),
        ("warning", {"message": "Model metadata for `own` not found. Defaulting to fallback metadata."}, []),
        ("warning", {"message": "This session was recorded with model `a` but is resuming with `b`."}, []),
        ("warning", {"message": "Heads up: Long threads and multiple compactions can cause problems."}, []),
        ("model/rerouted", {"threadId": "own", "toModel": "b"}, ["the program switched to the fallback model b"]),
    ],
)
def test_codex_problem_becomes_a_warning(codex, method, params, warnings):
    codex.send({"method": method, "params": params})
    assert codex.warnings == warnings


def test_codex_steering_and_cancel_wait_for_the_turn_to_start(codex):
    codex.client.prompt("work")
    codex.client.steer("more")
    codex.client.cancel()
    assert [each["method"] for each in codex.receive()] == ["turn/start"]
    codex.send(STARTED)
    assert [each["method"] for each in codex.receive() if "turn_1" in str(each)] == ["turn/steer", "turn/interrupt"]


@pytest.mark.parametrize(("given", "shown"), [({"plan": "1. Test"}, "\n1. Test"), ({}, "has written no plan")])
def test_approval_of_a_plan_shows_it_or_says_that_there_is_none(claude, given, shown):
    assert shown in ask(*claude.send(can_use("ExitPlanMode", input=given))).text
