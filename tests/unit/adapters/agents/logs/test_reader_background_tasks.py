"""Test how the transcripts of Claude Code and Codex hold a turn for background commands."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from oah.adapters.agents.logs import reader
from oah.adapters.agents.logs.expressions import compile_signal_rules
from oah.adapters.agents.profiles import load_profiles
from oah.core.dialogue.turn_log import TurnLog
from oah.ports.agent import AgentSpec
from tests.support.agents.agent_specs import open_files

REF = "11111111-1111-1111-1111-111111111111"


def user(content, *, subagent=False, **fields):
    return {"type": "user", "isSidechain": subagent, "message": {"content": content}, **fields}


def assistant(block, *, subagent=False):
    return {"type": "assistant", "isSidechain": subagent, "message": {"model": "claude", "content": [block]}}


def result(text):
    return user([{"type": "tool_result", "tool_use_id": "call", "content": text}], subagent=True)


def notification(task, summary="ended"):
    return f"<task-notification>\n<task-id>{task}</task-id>\n<summary>{summary}</summary>"


REPLY = assistant({"type": "text", "text": "Done."})
MONITOR = user([], toolUseResult={"taskId": "m1", "timeoutMs": 300_000})
LINE = user(notification("m1", 'Monitor event: "build"'))
STARTED = result("Command running in background with ID: b1. You will be notified when it completes.")
WOKEN = user(f"[SYSTEM]\n{notification('b1')}", subagent=True, agentId="a1", origin={"kind": "task-notification"})
STOPPED = assistant({"type": "tool_use", "id": "call", "name": "TaskStop", "input": {"task_id": "b1"}}, subagent=True)


@pytest.fixture
def holds_after(tmp_path, monkeypatch):
    """Return a function that logs records, lets the given seconds pass, and returns whether the turn is held."""
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(reader, "time", clock)
    ids = dict.fromkeys(("agent_id", "session_id", "workspace_id", "profile", "worker_id", "run_id"), "x")
    spec = AgentSpec(**ids, attempt=1, cwd=str(tmp_path), home=str(tmp_path), deadline_boottime=0)
    signals = reader.SignalReader(compile_signal_rules(load_profiles()["claude-code"]), open_files(spec), "go", ref=REF)
    transcript = Path(tmp_path, ".claude/projects/work", f"{REF}.jsonl")
    transcript.parent.mkdir(parents=True)

    def holds_after(*events):
        for event in (user("go"), *events):
            if isinstance(event, int):
                clock.now += event
                continue
            with transcript.open("a") as file:
                file.write(json.dumps(event) + "\n")
            signals.read(force=True)
        return signals.keeps_turn_open

    return holds_after


@pytest.mark.parametrize(
    ("events", "holds"),
    [
        pytest.param([MONITOR, REPLY, 59], True, id="monitor"),
        pytest.param([MONITOR, REPLY, 40, LINE, REPLY, 19], True, id="line within the wait"),
        pytest.param([MONITOR, REPLY, 40, LINE, REPLY, 21], False, id="line does not extend it"),
        pytest.param([MONITOR, REPLY, 40, LINE, STARTED, REPLY, 59], True, id="new command extends it"),
        pytest.param([MONITOR, REPLY, 40, LINE, user("more"), REPLY, 59], True, id="steering extends it"),
        pytest.param([MONITOR, REPLY, 40, LINE, user(notification("b2")), REPLY, 59], True, id="other turn extends it"),
        pytest.param([STARTED, REPLY], True, id="subagent's command"),
        pytest.param([STARTED, REPLY, 61], False, id="endless command"),
        pytest.param([STARTED, STOPPED, result("Stopped."), REPLY], False, id="stopped command"),
        pytest.param([STARTED, REPLY, WOKEN], True, id="woken subagent"),
        pytest.param([STARTED, REPLY, WOKEN, user(notification("a1")), REPLY], False, id="its report"),
        pytest.param([result("Command running in background with ID: b1. It is terminated"), REPLY], False, id="own"),
    ],
)
def test_turn_is_held_for_background_work(holds_after, events, holds):
    assert holds_after(*events) is holds


@pytest.mark.parametrize(
    ("script", "output", "outcomes"),
    [
        ("touch a", '{"exit_code":1,"output":"touch: a: Read-only file system"}', ["failed"]),
        ("touch a", "touch: a: Operation not permitted", ["failed"]),
        ("touch a", '{"session_id":7,"output":"warning: Permission denied"}', []),
        ("touch a", "", []),
        ("cat log", "Permission denied", []),
    ],
)
def test_command_that_the_sandbox_of_codex_stops_without_a_record_is_not_running(script, output, outcomes):
    rules, log = compile_signal_rules(load_profiles()["codex"]), TurnLog()
    parts = [{"text": "Script completed"}, {"text": output}]
    for record in (
        {"payload": {"type": "custom_tool_call", "call_id": "script", "name": "exec", "input": f"run('{script}')"}},
        {"tool_name": "Bash", "tool_use_id": "command", "tool_input": {"command": "touch a"}},
        {"payload": {"type": "custom_tool_call_output", "call_id": "script", "output": parts}},
    ):
        for signal in rules.extract(record):
            log.apply(signal)
    assert [step.outcome for step in log.take_steps() if step.kind == "tool" and step.outcome] == outcomes
    assert log.has_background_commands is not bool(outcomes)
