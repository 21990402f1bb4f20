"""Describe an agent's tool call in a line that a person can read."""

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from oah.cli.display.output import format_cell

PLAN_TOOL = "ExitPlanMode"
_SUBJECT_FIELDS = ("command", "cmd", "file_path", "notebook_path", "pattern", "url", "query", "skill", "description")
_ANNOUNCEMENTS = {PLAN_TOOL: "proposes a plan", "EnterPlanMode": "starts planning", "AskUserQuestion": "asks you"}
"""The calls whose content follows as a question."""
_TASK_MARKS = {"completed": "x", "in_progress": ">"}
_TEXT_FIELD = re.compile(r'"(\w+)": ?"((?:[^"\\]|\\[^u]|\\u\w{4})*)')
_WIDTH = 120


def label_call(name: str, step: Mapping[str, Any]) -> str:
    """Return the start of a call's line, given the data of its step."""
    return f"> [subagent] {name}" if step.get("subagent") else f"> {name}"


def describe_call(name: str, step: Mapping[str, Any], *, root: str = "") -> list[str]:
    """Return the lines for the start of a call. Paths below `root` are shown relative to it."""
    if name in _ANNOUNCEMENTS:
        return [label_call(_ANNOUNCEMENTS[name], step)]
    match step.get("input"):
        case {"todos": list(tasks)} | {"plan": list(tasks)}:
            lines = [label_call("plan", step), *(_describe_task(each) for each in tasks if isinstance(each, dict))]
        case {"server": "oah", "tool": str(tool), "arguments": dict(arguments)}:
            lines = [f"{label_call(tool, step)} {', '.join(_list_arguments(arguments))}".rstrip()]
        case _:
            subject = ", ".join(shorten_path(each, root) for each in _list_subjects(step))
            lines = [
                f"{label_call(name.removeprefix('mcp__oah__'), step)} {subject.removeprefix(name).strip()}".rstrip()
            ]
    return [format_cell(line, width=_WIDTH) for line in lines]


def shorten_path(path: str, root: str) -> str:
    """Return a path relative to `root`, or unchanged if it is elsewhere."""
    return path.removeprefix(f"{root}/") if root else path


def _describe_task(task: Mapping[str, Any]) -> str:
    return f"  [{_TASK_MARKS.get(str(task.get('status')), ' ')}] {task.get('content') or task.get('step') or ''}"


def _list_subjects(step: Mapping[str, Any]) -> list[str]:
    """Return a call's command or files, or else its simple arguments."""
    given = step.get("input")
    if isinstance(given, str) and step.get("truncated"):
        given = _read_cut_input(given)
    fields = given if isinstance(given, dict) else {}
    if subject := next(filter(None, map(fields.get, _SUBJECT_FIELDS)), None):
        return [" ".join(map(str, subject)) if isinstance(subject, list) else str(subject)]
    if isinstance(files := step.get("files"), list):
        return list(map(str, files))
    return list(_list_arguments(fields)) if isinstance(given, dict) else [str(given or "")]


def _read_cut_input(text: str) -> dict[str, str] | str:
    """Return the text fields of a tool call's input, of which the step has kept only the start of the JSON."""
    if not text.startswith("{"):
        return text
    fields: dict[str, str] = {}
    for name, value in _TEXT_FIELD.findall(text):
        with suppress(ValueError):
            fields.setdefault(name, json.loads(f'"{value}"'))
    return fields


def _list_arguments(fields: Mapping[str, object]) -> Iterator[str]:
    for name, value in fields.items():
        if isinstance(value, dict):
            yield from _list_arguments(value)
        elif isinstance(value, list):
            yield f"{len(value)} {name}"
        elif value is not None:
            yield f"{name}: {value}"
