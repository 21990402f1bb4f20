"""Test when a conversation's prompt carries its instructions."""

from dataclasses import replace

import pytest

from oah.adapters.agents.drivers.instruction_updates import UNDELIVERED_WARNING, InstructionUpdates
from oah.core.dialogue.instructions import format_update
from oah.core.model.sessions.user_environment import UserEnvironment
from oah.errors import Unavailable
from oah.ports.agent import TurnRequest, TurnResult, TurnStatus
from tests.support.agents.agent_specs import build_spec


class Conversation:
    """A session's processes and turns. `told` has the instructions that each prompt carried, or None."""

    def __init__(self, home):
        self.spec = build_spec(home, is_voided=lambda run_id: run_id in self.voided)
        self.told, self.warnings, self.voided = [], [], set()

    def start(self, text, *, is_resumed=True):
        self.updates = InstructionUpdates(replace(self.spec, options={"instructions": text}))
        self.is_resumed = is_resumed

    def prompt(self, text, *, status=TurnStatus.COMPLETED, command=False, has_compacted=False):
        request = TurnRequest(run_id=f"run_{len(self.told)}", attempt=1, input="go", instructions=text, command=command)
        sent = self.updates.begin_turn(request, is_resumed=self.is_resumed)
        self.told.append(text if sent else None)
        assert sent in ("", format_update(text))
        self.warnings += self.updates.end_turn(TurnResult(status=status), has_compacted=has_compacted).warnings

    def play(self, steps):
        actions = {
            "new": lambda text: self.start(text, is_resumed=False),
            "restart": self.start,
            "prompt": self.prompt,
            "cancel": lambda text: self.prompt(text, status=TurnStatus.CANCELLED),
            "command": lambda text: self.prompt(text, command=True),
            "compact": lambda text: self.prompt(text, has_compacted=True),
            "void": lambda _: self.voided.add(f"run_{len(self.told) - 1}"),
        }
        for step in steps.split():
            action, _, text = step.partition(":")
            actions[action](text)
        return self.told


@pytest.mark.parametrize(
    ("steps", "told"),
    [
        ("new:a prompt:a prompt:a restart:a prompt:a", [None, None, None]),
        ("new:a prompt:a prompt:b prompt:b prompt:a", [None, "b", None, "a"]),
        ("new:a prompt:a restart:b prompt:b restart:b prompt:b", [None, "b", None]),
        ("new:a prompt:a restart prompt restart prompt", [None, "", None]),
        ("new prompt restart:a prompt:a", [None, "a"]),
        ("new:a prompt:a prompt:b new:b prompt:b compact:b prompt:b", [None, "b", None, None, None]),
        ("new:a prompt:a new prompt restart:a prompt:a", [None, None, "a"]),
        # An earlier release has begun these conversations.
        ("restart:a prompt:a prompt:a", ["a", None]),
        ("restart prompt", [None]),
        # The conversation may or may not have kept the update.
        ("new:a prompt:a cancel:b prompt:b prompt:b", [None, "b", "b", None]),
        ("new:a prompt:a cancel:b restart:a prompt:a", [None, "b", "a"]),
        ("new:a prompt:a prompt:b void restart:b prompt:b", [None, "b", "b"]),
        ("new:a prompt:a prompt:b prompt:b void restart:b prompt:b", [None, "b", None, None]),
        ("new:a prompt:a compact:b prompt:b compact:b restart:b prompt:b", [None, "b", "b", None, "b"]),
        ("new:a prompt:a prompt:b command:b prompt:b", [None, "b", None, "b"]),
        ("new:a command:a compact:a prompt:a", [None, None, None]),
    ],
)
def test_prompt_carries_the_instructions_that_its_conversation_lacks(tmp_path, steps, told):
    conversation = Conversation(tmp_path)
    assert (conversation.play(steps), conversation.warnings) == (told, [])


def test_command_warns_that_it_cannot_carry_changed_instructions(tmp_path):
    conversation = Conversation(tmp_path)
    assert conversation.play("new:a prompt:a command:b prompt:b") == [None, None, "b"]
    assert conversation.warnings == [UNDELIVERED_WARNING]


def test_session_without_instructions_gets_no_file(tmp_path):
    Conversation(tmp_path).play("new prompt restart prompt")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("content", ["", "[1]", '{"digest": 1, "updated_by": "../a"}'])
def test_damaged_record_repeats_the_instructions(tmp_path, content):
    conversation = Conversation(tmp_path)
    conversation.play("new:a prompt:a")
    next(tmp_path.iterdir()).write_text(content)
    assert conversation.play("restart:a prompt:a prompt:a") == [None, "a", None]


def test_update_is_repeated_if_the_database_cannot_say_whether_it_was_rolled_back(tmp_path):
    def fail(run_id):
        raise Unavailable("the database is down")

    conversation = Conversation(tmp_path)
    conversation.spec = replace(conversation.spec, is_voided=fail)
    assert conversation.play("new:a prompt:b restart:b prompt:b") == ["b", "b"]


def test_update_keeps_the_users_own_instructions(tmp_path):
    updates = InstructionUpdates(build_spec(tmp_path, user=UserEnvironment(instructions="mine")))
    request = TurnRequest(run_id="run_1", attempt=1, input="go", instructions="")
    assert updates.begin_turn(request, is_resumed=False) == ""
    changed = updates.begin_turn(replace(request, instructions="new"), is_resumed=False)
    assert changed == format_update("mine\n\nnew")
