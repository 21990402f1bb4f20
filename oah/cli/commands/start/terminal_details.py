"""Details that help a person to follow an agent. The output for scripts has none of them."""

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from oah.cli.commands.start.step_lines import shorten_path

_REQUEST = re.compile(r"Allow this tool call \((?P<kind>\w+)\)\?")
_OUTPUT_LINES = 3
_CONTEXT_LINES = 3
_MAX_FILE_BYTES = 1_000_000


def summarize_command_output(step: Mapping[str, Any]) -> list[str]:
    """Return the last lines of a command's output, where test runners put their result."""
    given, output = step.get("input"), step.get("output")
    if not (isinstance(given, dict) and "command" in given and isinstance(output, str)):
        return []
    lines = [line for line in output.splitlines() if line.strip() and not line.startswith("```")]
    omitted = len(lines) - _OUTPUT_LINES
    return [f"({omitted} earlier lines)", *lines[-_OUTPUT_LINES:]] if omitted > 1 else lines


def add_context(edit: dict[str, str]) -> dict[str, str]:
    """Extend an edit with the lines around it, if the old text has exactly one place in the file."""
    path, old = Path(edit["path"]), edit["old"]
    with suppress(OSError, ValueError):
        if old and path.is_absolute() and path.is_file() and path.stat().st_size <= _MAX_FILE_BYTES:
            before, after = path.read_text(encoding="utf-8").split(old)
            before = "\n".join(before.split("\n")[-_CONTEXT_LINES - 1 :])
            after = "\n".join(after.split("\n")[: _CONTEXT_LINES + 1])
            return {"path": edit["path"], "old": before + old + after, "new": before + edit["new"] + after}
    return edit


def reword_request(text: str, *, root: str = "") -> str:
    """Present a plan as a plan, and a call's input as named values. A command stays exactly as it will run."""
    heading, *lines = shorten_read_request(text).split("\n")
    request = _REQUEST.fullmatch(heading)
    if request is None or not lines or (request["kind"] == "execute" and not _is_mcp_call(lines)):
        return text
    if request["kind"] == "switch_mode":
        if lines == ["EnterPlanMode"]:
            return "Let the agent make a plan before it changes anything?"
        plan = lines[1:] if lines[0] == "Approve Plan" else lines
        return "\n".join(["The agent's plan:", *(f"  {line}" for line in plan), "Start with this plan?"])
    given = _parse_object(lines[-1])
    shown = [shorten_path(line, root) for line in (lines if given is None else lines[:-1])]
    return "\n".join([heading, *shown, *_list_values(given or {}, "")])


def _is_mcp_call(lines: list[str]) -> bool:
    given = _parse_object(lines[-1]) or {}
    return lines[:-1] == [f"{given.get('server')}: {given.get('tool')}"] and "arguments" in given


def _parse_object(line: str) -> dict[str, object] | None:
    with suppress(ValueError, RecursionError):
        if isinstance(parsed := json.loads(line), dict):
            return parsed
    return None


def _list_values(values: Mapping[str, object], indent: str) -> Iterator[str]:
    """Yield a tool call's input as indented `name: value` lines.

    Nothing is omitted, because the user approves it all.
    """
    for name, value in values.items():
        nested = {str(number): each for number, each in enumerate(value, 1)} if isinstance(value, list) else value
        if isinstance(nested, dict) and nested:
            yield f"{indent}{name}:"
            yield from _list_values(nested, f"{indent}  ")
        else:
            text = value if isinstance(value, str) else json.dumps(value)
            yield f"{indent}{name}: {text}".replace("\n", f"\n{indent}  | ")


def shorten_read_request(text: str) -> str:
    """Shorten a request for permission to read a file, so that it shows the path only once."""
    match text.split("\n"):
        case [question, title, path, given] if given == json.dumps({"file_path": path}, ensure_ascii=False):
            return f"{question}\n{path}" if title.startswith("Read ") else text
        case _:
            return text
