"""Present a tool call that OAH's hook holds as a permission request."""

import re
from collections.abc import Mapping
from dataclasses import replace

from oah.core.dialogue.direct.claude import describe_call
from oah.core.dialogue.direct.codex import select_side
from oah.core.dialogue.protocol.fields import Json, get_object, get_text
from oah.core.dialogue.protocol.permissions import PermissionOption, PermissionPrompt

APPROVAL = PermissionOption("yes", "allow_once", "Yes")
_REFUSAL = PermissionOption("no", "reject_once", "No")
_PATCHED_FILE = re.compile(r"^[ \t]*\*\*\* (?:Add|Update|Delete) File: (.*)\n?", re.MULTILINE)


def build_prompt(record: Json, cwd: str, step_names: Mapping[str, str]) -> PermissionPrompt:
    """Return the request for a record of the hook. Both programs give their hooks Claude Code's format."""
    name = get_text(record, "name")
    call = describe_call(get_text(record, "id"), name, get_object(record, "input"), cwd)
    if name == "Bash":  # An approval that outlasts the process covers only this directory.
        call = {**call, "rawInput": {**get_object(record, "input"), "cwd": get_text(record, "cwd")}}
    elif name == "apply_patch":
        paths = [{"path": path} for path in get_text(record, "text").splitlines()]
        diffs = _list_diffs(get_text(record, "input", "command"))
        call = {**call, "kind": "edit", "title": "Edit files", "locations": paths, "content": diffs}
    prompt = PermissionPrompt({**call, "name": step_names.get(name, name)}, (APPROVAL, _REFUSAL))
    prompt.question = replace(prompt.question, rule=get_text(record, "rule"))
    return prompt


def _list_diffs(patch: str) -> list[Json]:
    """Return the old and new text of each file in a patch of Codex."""
    parts = _PATCHED_FILE.split(patch)[1:]
    return [
        {"type": "diff", "path": path, "oldText": select_side(lines, "-"), "newText": select_side(lines, "+")}
        for path, lines in zip(parts[::2], parts[1::2], strict=True)
    ]
