"""Present a permission request as a question.

Programs order and label their options differently. Choices are sorted by kind, and the one-time options are always
`Yes` and `No`, so the same answer or rule works for every program and never grants a lasting permission by accident.
"""

import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass

from oah.core.dialogue.protocol.fields import Json, get_list, get_text
from oah.core.dialogue.tool_calls import find_commands, unwrap_shell
from oah.core.model.runs.question import MAX_QUESTION_CHARACTERS, Choice, DialogKind, Question
from oah.errors import InvalidRequest

_LABELS = {"allow_once": "Yes", "allow_always": "Always", "reject_once": "No", "reject_always": "Never"}
_NO_PLAN = "The agent has written no plan. An approval lets it start without one."


@dataclass(frozen=True, slots=True)
class PermissionOption:
    """An option that the program offers. `kind` is one of the four that the protocol defines."""

    option_id: str
    kind: str
    name: str

    @property
    def denies(self) -> bool:
        """Whether the option refuses the tool call."""
        return self.kind.startswith("reject")


class PermissionPrompt:
    """The question for a tool call, and the option behind each of its choices."""

    def __init__(self, call: Json, options: Sequence[PermissionOption]) -> None:
        self.call = dict(call)
        call = _without_login_shell(call)
        self._options: dict[Choice, PermissionOption] = {}
        for kind, label in _LABELS.items():
            for index, option in enumerate(each for each in options if each.kind == kind):
                words = label if index == 0 and kind.endswith("once") else f"{label}: {option.name}"
                self._options[Choice(str(len(self._options) + 1), words)] = option
        text = _describe(call)
        whole = len(text) <= MAX_QUESTION_CHARACTERS
        self.question = Question(
            name="permission",
            kind=DialogKind.PERMISSION,
            text=text if whole else text[:MAX_QUESTION_CHARACTERS] + "\n[... truncated ...]",
            choices=tuple(self._options),
            whole=whole,
            edits=list_edits(call),
            commands=find_commands(call.get("rawInput")) if get_text(call, "kind") == "execute" else (),
        )

    @property
    def is_command(self) -> bool:
        """Whether the call runs a command, whose meaning depends on its directory."""
        return get_text(self.call, "kind") == "execute"

    def digest(self, directory: str) -> str:
        """Identify the tool, input, directory, patch and choices. Returns an empty text if that is not possible."""
        call, given = self.call, self.call.get("rawInput")
        patch = [each for each in get_list(call, "content") if get_text(each, "type") == "diff"]
        if not (given or patch) or not self.question.whole:
            return ""
        if self.is_command and isinstance(given, dict):  # The question does not show the model's description.
            given = {name: value for name, value in given.items() if name not in ("description", "cwd")}
        elif get_text(call, "kind") == "switch_mode" and (plan := get_text(given, "plan")):
            given = plan  # The path of the plan's file changes with the home.
        tool = [get_text(call, "kind"), get_text(call, "name"), get_text(call, "_meta", "toolName")]
        parts = [tool, given, directory, patch, self.question.to_dict()]
        return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()

    def select(self, answer: str) -> PermissionOption:
        """Return the option for a choice's key or label. Raises InvalidRequest `answer_unfit`."""
        choice = self.question.match_choice(answer)
        if choice is None:
            hint = ", ".join(f"{each.key} ({each.words})" for each in self._options)
            raise InvalidRequest(f"{answer!r} does not identify a choice", code="answer_unfit", hint=hint)
        return self._options[choice]


def list_edits(call: Json) -> tuple[dict[str, str], ...]:
    """Return the call's file changes, or none if they are too large to store."""
    edits = tuple(
        {"path": get_text(each, "path"), "old": get_text(each, "oldText"), "new": get_text(each, "newText")}
        for each in get_list(call, "content")
        if get_text(each, "type") == "diff"
    )
    return edits if sum(len(text) for edit in edits for text in edit.values()) <= MAX_QUESTION_CHARACTERS else ()


def _without_login_shell(call: Json) -> Json:
    """Return the call with the script itself. An adapter may leave a script of several lines in `/bin/bash -lc`."""
    command = get_text(call, "rawInput", "command")
    if not (command.startswith("/") and command.split()[1:2] == ["-lc"]):
        return call
    return {**call, "rawInput": {**call["rawInput"], "command": unwrap_shell(command)}}


def _describe(call: Json) -> str:
    """Describe the call. A command is preferred to the title, which may be the model's own description of it."""
    kind, command = get_text(call, "kind") or "other", get_text(call, "rawInput", "command")
    lines = [f"Allow this tool call ({kind})?"]
    if kind == "execute" and command:
        lines.append(command)
    elif kind == "switch_mode" and (plan := get_text(call, "rawInput", "plan")):
        lines.append(plan)
    elif get_text(call, "name") == "ExitPlanMode":
        lines += [get_text(call, "title"), _NO_PLAN]
    else:
        paths = [get_text(each, "path") for key in ("locations", "content") for each in get_list(call, key)]
        lines += [get_text(call, "title"), *paths]
        if call.get("rawInput") and not (kind == "edit" and any(paths)):
            lines.append(json.dumps(call["rawInput"], ensure_ascii=False))
    return "\n".join(dict.fromkeys(filter(None, lines)))
