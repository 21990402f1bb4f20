"""Details that help a person to follow an agent. The output for scripts has none of them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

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


def shorten_read_request(text: str) -> str:
    """Name the file of a request to read it only once."""
    match text.split("\n"):
        case [question, title, path, given] if given == json.dumps({"file_path": path}, ensure_ascii=False):
            return f"{question}\n{path}" if title.startswith("Read ") else text
        case _:
            return text
