"""A `PreToolUse` hook that refuses a tool call which matches a deny rule, and holds one for an `ask` rule.

The agent's program runs this file before each call, so it imports nothing from OAH. Its arguments are the scratch
directory and the directory that contains the re2 package.
"""

import json
import os
import re
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

lazy import re2  # `main` adds its directory to the path first.

RULES_FILE = "rules.json"
MATCHES_FILE = "matches.jsonl"
APPROVED = "approved"
"""The only verdict that lets a call go on. Any other text explains a refusal."""
HOLD_SECONDS = 1_900_000
"""The hook then refuses the call. It must do so before the profile's `timeout`, at which the program would run it."""
_POLL_SECONDS = 0.05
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


def _record(scratch: Path, record: dict[str, Any]) -> None:
    with (scratch / MATCHES_FILE).open("ab", buffering=0) as log:
        log.write(json.dumps(record).encode() + b"\n")


def _await_verdict(verdict: Path) -> str:
    """Wait for the worker to write the file, and return its text."""
    deadline = time.monotonic() + HOLD_SECONDS
    while not verdict.exists():
        if time.monotonic() > deadline or not verdict.parent.exists():
            return "Nobody has approved this call, so it did not run."
        time.sleep(_POLL_SECONDS)
    return verdict.read_text(encoding="utf-8")


def main() -> None:
    """Check the call on standard input. Record a match for the worker, and explain a refusal to the model."""
    scratch, libraries = map(Path, sys.argv[1:])
    sys.path.append(str(libraries))
    call = json.load(sys.stdin.buffer)
    text = describe_call(call["tool_name"], call["tool_input"])
    lines = {*text.splitlines(), *_CONTINUATION.sub("", text).splitlines()}  # as in `auto_answer.Rule.matches`
    rules = json.loads((scratch / RULES_FILE).read_bytes())
    matching = [rule for rule in rules if any(re2.search(rule["pattern"], line) for line in lines)]
    record = {"id": call.get("tool_use_id"), "name": call["tool_name"], "text": text}
    if any(rule["action"] == "deny" for rule in matching):
        _record(scratch, record)
        sys.exit("A rule of this workspace denies the call. Do not try to achieve its effect in another way.")
    if matching:
        verdict = f"verdict.{os.urandom(8).hex()}"
        details = {"input": call["tool_input"], "cwd": call.get("cwd"), "rule": matching[0]["name"]}
        _record(scratch, {**record, **details, "verdict": verdict})
        if (answer := _await_verdict(scratch / verdict)) != APPROVED:
            sys.exit(answer)


if __name__ == "__main__":
    main()
