"""Test how the protocol driver follows a program that works after its response, or between turns."""

import json
import sys
import threading

import pytest

from oah.adapters.agents.drivers.stray_turns import STRAY_TURN_WARNING
from oah.adapters.agents.protocol import agent as protocol_agent
from tests.support import eventually
from tests.support.agents import acp_agent
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import bench

PROFILE = f"""
name = "restless"
kind = "acp"
argv = {json.dumps([sys.executable, "-I", "-S", acp_agent.__file__])}
acp = {{ state_update = "state", working_states = ["working"] }}

[signals]
files = ["{{ref}}.jsonl"]
prompt = {{ when = "prompt", text = "prompt" }}
message = {{ when = "said", text = "said" }}
usage = {{ when = "tokens", input = "tokens" }}
end = {{ when = "said" }}
"""
WORKING, IDLE = (["update", {"sessionUpdate": "new", "state": state}] for state in ("working", "idle"))


@pytest.fixture
def harness(tmp_path):
    (tmp_path / "restless.toml").write_text(PROFILE)
    with bench(tmp_path, profiles=tmp_path) as made:
        yield made


def reply(text):
    return [["log", {"prompt": "work"}], ["say", text], ["log", {"said": text, "tokens": 1}]]


def stray(harness, agent, *actions):
    """Complete a turn, and let the program perform the actions once that turn has ended."""
    later = ["afterwards", ["shell", "until rm wake 2>&-; do sleep 0.05; done"], WORKING, *actions]
    result = harness.turn(agent, json.dumps([*reply("Done."), later]))
    assert (result.warnings, result.usage.input_tokens) == ((), 1)
    (harness.directory / "wake").touch()
    eventually(lambda: any(harness.directory.glob("home/.oah-stray-turns.json")))


def test_turn_includes_the_work_after_the_response(harness):
    agent = harness.open("restless")
    for _ in range(2):
        later = ["afterwards", ["ask", "make"], ["log", {"said": "allow_once"}], IDLE]
        control = HeldTurn()
        control.answers = ["yes"]
        result = harness.turn(agent, json.dumps([WORKING, *reply("Started."), later]), control=control)
        assert (result.status, result.output, result.warnings) == ("completed", "allow_once", ())


def test_stray_turn_is_interrupted_and_the_next_turn_reports_it_once(harness):
    agent = harness.open("restless")
    for _ in range(2):
        stray(harness, agent, ["log", {"tokens": 10}], ["wait"], IDLE)
        result = harness.turn(agent, json.dumps(reply("Next.")))
        assert (result.output, result.warnings, result.usage.input_tokens) == ("Next.", (STRAY_TURN_WARNING,), 11)


def test_record_of_a_stray_turn_outlasts_the_process(harness):
    stray(harness, harness.open("restless"), ["log", {"tokens": 10}], IDLE)
    harness.close_agents()
    assert "idle-agent" not in [each.name for each in threading.enumerate()]
    result = harness.turn(harness.open("restless"), json.dumps(reply("Next.")))
    assert (result.warnings, result.usage.input_tokens) == ((STRAY_TURN_WARNING,), 11)


def test_program_that_ignores_the_interrupt_is_killed(harness, monkeypatch):
    monkeypatch.setattr(protocol_agent, "_INTERRUPT_SECONDS", 0)
    agent = harness.open("restless")
    stray(harness, agent, ["shell", "sleep 600"])
    eventually(lambda: not agent.warm)


@pytest.mark.parametrize("content", ["", "[]", '{"input_tokens": "many"}', '{"input_tokens": -5}'])
def test_damaged_record_still_warns(harness, content):
    agent = harness.open("restless")
    (harness.directory / "home" / ".oah-stray-turns.json").write_text(content)
    result = harness.turn(agent, json.dumps(reply("Next.")))
    assert (result.warnings, result.usage.input_tokens) == ((STRAY_TURN_WARNING,), 1)
