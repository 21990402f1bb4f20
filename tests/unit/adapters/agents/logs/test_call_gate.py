"""Run the gate's shell script against the worker's side of it."""

import json
import os
import subprocess
from types import SimpleNamespace

import pytest

from oah.adapters.agents.logs.call_gate import GATE_SCRIPT, GATE_SECONDS, CallGate, limit_wait
from oah.core.dialogue.config.options import OptionsTable
from oah.files.confined import Tree
from tests.support import eventually

CALL = json.dumps({"tool_name": "Bash", "tool_use_id": "1", "tool_input": {"command": "make"}, "agent_id": "a"})


@pytest.fixture
def gate(tmp_path):
    hooks = []

    def hold(call, script=GATE_SCRIPT):
        hooks.append(subprocess.Popen(["sh", "-c", script], env={**os.environ, "OAH_SCRATCH": tmp_path, "call": call}))
        eventually(lambda: admit(is_stored=False) or steps)
        return hooks[-1]

    def admit(*, is_stored):
        worker.admit(SimpleNamespace(on_step=steps.append, store_steps=lambda: is_stored))

    steps = []
    worker = CallGate(
        Tree(tmp_path, (os.getuid(), os.getgid())), OptionsTable(hook_tool_names={"Bash": "exec_command"})
    )
    yield SimpleNamespace(hold=hold, admit=admit, steps=steps)
    for hook in hooks:
        hook.kill()
        hook.wait()


@pytest.mark.parametrize(
    ("call", "name", "data"),
    [(CALL, "exec_command", {"input": {"command": "make"}, "subagent": True}), ("{broken", "", {"input": None})],
)
def test_call_starts_only_once_its_step_is_stored(gate, tmp_path, call, name, data):
    hook = gate.hold(call)
    gate.admit(is_stored=False)
    assert (hook.poll(), len(list(tmp_path.glob("*.held")))) == (None, 1)
    gate.admit(is_stored=True)
    assert (hook.wait(30), list(tmp_path.iterdir())) == (0, [])
    assert [(step.name, step.data) for step in gate.steps] == [(name, data)]


def test_call_that_is_not_stored_in_time_is_refused_and_its_step_is_closed(gate, tmp_path):
    clock = f'date() {{ [ -e "$OAH_SCRATCH/late" ] && echo {GATE_SECONDS} || echo 0; }}\n'
    hook = gate.hold(CALL, clock + GATE_SCRIPT)
    (tmp_path / "late").touch()
    assert hook.wait(30) == 2
    gate.admit(is_stored=True)
    assert [step.outcome for step in gate.steps] == [None, "denied"]


@pytest.mark.parametrize(
    ("seconds", "silent_seconds", "expected"), [(0.25, 0, 0.005), (0.25, 0.2, 0.05), (0.25, 60, 0.25), (0, 0.2, 0)]
)
def test_gate_is_polled_often_only_while_the_program_is_active(seconds, silent_seconds, expected):
    assert limit_wait(seconds, silent_seconds=silent_seconds) == expected
