"""A `PreToolUse` hook that refuses the tool calls which match a deny rule.

The agent's program runs this file before each call, so it imports nothing from OAH. Its arguments are the scratch
directory and the directory that contains the re2 package.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

PATTERNS_FILE = "deny.json"
DENIALS_FILE = "denied.jsonl"
_TARGET_KEYS = ("command", "file_path", "notebook_path", "path", "url")
_CONTINUATION = re.compile(r"\\\r?\n\s*")


def describe_call(name: str, arguments: Any) -> str:
    """Return the text that rules match: a command, path or URL, or an MCP call. File contents are left out."""
    if name.startswith("mcp__") or not isinstance(arguments, dict):
        return "\n".join([name, json.dumps(arguments, ensure_ascii=False), *_find_strings(arguments)])
    text = "\n".join(str(arguments[key]) for key in _TARGET_KEYS if key in arguments)
    if name == "apply_patch":
        return "\n".join(line.partition(": ")[2] for line in text.splitlines() if line.lstrip().startswith("*** "))
    return text


def _find_strings(value: Any) -> Iterator[str]:
    """Yield the strings of a JSON value, whose escapes would hide line starts and quotes from a pattern."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _find_strings(each)


def main() -> None:
    """Check the call on standard input. Record a refusal for the worker, and explain it to the model."""
    scratch, libraries = map(Path, sys.argv[1:])
    sys.path.append(str(libraries))
    import re2  # noqa: PLC0415

    call = json.load(sys.stdin.buffer)
    text = describe_call(call["tool_name"], call["tool_input"])
    lines = {*text.splitlines(), *_CONTINUATION.sub("", text).splitlines()}  # as in `auto_answer.Rule.matches`
    for pattern in json.loads((scratch / PATTERNS_FILE).read_bytes()):
        if any(re2.search(pattern, line) for line in lines):
            record = {"id": call.get("tool_use_id"), "name": call["tool_name"], "text": text}
            with (scratch / DENIALS_FILE).open("ab", buffering=0) as log:
                log.write(json.dumps(record).encode() + b"\n")
            sys.exit("A rule of this workspace denies the call. Do not try to achieve its effect in another way.")


if __name__ == "__main__":
    main()
