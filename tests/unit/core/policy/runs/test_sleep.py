"""Test when a waiting run falls asleep, and what its answer allows."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.core.dialogue.protocol.permissions import PermissionOption, PermissionPrompt
from oah.core.model.fleet.drain import AtDeadline
from oah.core.model.runs.run import Step
from oah.core.model.storage.checkpoint import Approval, Continuation
from oah.core.policy.runs.continuation import write_notice
from oah.core.policy.runs.sleep import Answer, SleepView, find_answer, is_due

OPTIONS = [PermissionOption(kind, kind, "x") for kind in ("allow_once", "allow_always", "reject_once", "reject_always")]
COMMAND = {"toolCallId": "1", "kind": "execute", "rawInput": {"command": "make", "description": "build"}}
PLAN = {"kind": "switch_mode", "rawInput": {"plan": "Add a file.", "planFilePath": "/a/plan.md"}}
PATCH = {"toolCallId": "1", "kind": "edit", "content": [{"type": "diff", "path": "a", "oldText": "1", "newText": "2"}]}


@pytest.mark.parametrize(
    ("view", "due_after"),
    [
        ({}, 600),
        ({"portable": False}, 600),
        ({"memory_pressure": True}, 10),
        ({"draining": True}, 2),
        ({"draining": True, "drain_then": AtDeadline.WAIT}, 600),
        ({"draining": True, "drain_then": AtDeadline.WAIT, "portable": False}, None),
        ({"draining": True, "drain_then": AtDeadline.FAIL}, None),
        ({"draining": True, "drain_then": AtDeadline.REQUEUE}, None),
    ],
)
def test_run_falls_asleep_after_its_delay_unless_sleeping_is_off(view, due_after):
    views = {
        wait: SleepView(**{"waited": timedelta(seconds=wait), "portable": True, **view})
        for wait in (1, 2, 9, 10, 599, 600)
    }
    assert next((wait for wait, each in views.items() if is_due(each, timedelta(minutes=10))), None) == due_after
    assert not is_due(views[600], timedelta(0))


@pytest.mark.parametrize(
    ("choice", "call", "expected"),
    [
        ("1", "d", Answer(approved=True, approval=Approval("d", "1"))),
        ("2", "d", Answer(approved=True, approval=Approval("d", "2"))),
        ("1", "", Answer(approved=True)),
        ("3", "d", Answer(approved=False)),
        ("4", "d", Answer(approved=False)),
    ],
)
def test_only_the_next_attempt_gets_the_answer(choice, call, expected):
    data = {
        "question": PermissionPrompt(COMMAND, OPTIONS).question.to_dict(),
        "answer": {"text": choice},
        "asleep": call,
    }
    steps = [Step("run_1", 1, 1, "wait", "?", data, datetime.now(UTC), None, None, None)]
    assert [find_answer(steps, attempt) for attempt in (1, 2, 3)] == [None, expected, None]
    assert ("refused" in write_notice(Continuation(attempt=1), steps, approved=expected.approved)) != expected.approved


@pytest.mark.parametrize(
    ("call", "changes", "directory", "same"),
    [
        (COMMAND, {"toolCallId": "2", "rawInput": {"command": "make", "description": "again"}}, ".", True),
        (COMMAND, {"rawInput": {"command": "make "}}, ".", False),
        (COMMAND, {"rawInput": {"command": "make", "run_in_background": True}}, ".", False),
        (COMMAND, {"name": "other"}, ".", False),
        (COMMAND, {}, "sub", False),
        (PATCH, {"toolCallId": "2"}, ".", True),
        (PATCH, {"content": [{"type": "diff", "path": "a", "oldText": "1", "newText": "3"}]}, ".", False),
        (PLAN, {"rawInput": {"plan": "Add a file.", "planFilePath": "/b/plan.md"}}, ".", True),
        (PLAN, {"rawInput": {"plan": "Delete it.", "planFilePath": "/a/plan.md"}}, ".", False),
        ({"kind": "other", "rawInput": {"description": "a"}}, {"rawInput": {"description": "b"}}, ".", False),
    ],
)
def test_digest_covers_the_tool_input_directory_and_patch(call, changes, directory, same):
    first, second = (
        PermissionPrompt(call, OPTIONS).digest("."),
        PermissionPrompt(call | changes, OPTIONS).digest(directory),
    )
    assert first and (first == second) == same


def test_call_without_input_or_patch_has_no_digest():
    assert PermissionPrompt({"kind": "edit", "title": "Edit files"}, OPTIONS).digest("") == ""
