"""Track the tool calls in a program's log, and report them as steps."""

import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from oah.core.dialogue.config.signals import Signal
from oah.core.dialogue.terminal.screen import fold_text
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport

MAX_ERROR_CHARACTERS = 2_000


@dataclass(slots=True)
class ToolCall:
    """A call without a result.

    Attributes:
        script: It runs code that calls other tools. Those calls are the steps.
        nested: A script or subagent made it, so the model may not be waiting for it.
    """

    id: str
    name: str
    input: object
    script: bool = False
    nested: bool = False

    @property
    def text(self) -> str:
        """The strings in the input, each on its own lines."""
        return "\n".join(_find_strings(self.input))

    @property
    def identity(self) -> tuple[str, str]:
        """Identifies the call in both a hook and the transcript, whose copies may differ in spaces and key order."""
        return self.name, "\n".join(sorted(" ".join(text.split()) for text in _find_strings(self.input)))


def find_commands(tool_input: object) -> tuple[str, ...]:
    """Return the shell command in a tool's input, which may be a list of arguments."""
    if not isinstance(tool_input, dict):
        return ()
    match list(_find_strings(tool_input.get("command") or tool_input.get("cmd"))):
        case []:
            return ()
        case [shell, "-c" | "-lc", script] if shell.endswith("sh"):
            return (script,)
        case arguments:
            return (" ".join(arguments),)


def unwrap_shell(command: str) -> str:
    """Return the script that a command passes to a system shell. Any other program stays visible."""
    with suppress(ValueError):
        match shlex.split(command):
            case [shell, "-lc" | "-c", script] if re.fullmatch(r"((/usr(/local)?)?/bin/)?(ba|da|z)?sh", shell):
                return script
            case _:
                pass
    return command


def _find_strings(value: object) -> Iterator[str]:
    pending = [value]
    while pending:
        match pending.pop():
            case str() as text:
                yield text
            case dict() as table:
                pending += reversed(table.values())
            case list() as items:
                pending += reversed(items)
            case _:
                pass


class ToolCalls:
    """The tool calls of one turn. `denied` is the name of the last tool, if its call was denied."""

    def __init__(self) -> None:
        self.open: dict[str, ToolCall] = {}
        self.seen: set[str] = set()
        self.denied: str | None = None
        self._requests: list[ToolCall] = []
        self._nested_failed = False

    @property
    def undecided(self) -> list[ToolCall]:
        """The calls that a dialog may be asking about."""
        return list({call.identity: call for call in (*self.open.values(), *self._requests)}.values())

    def add_request(self, signal: Signal) -> None:
        """Record a permission request. It is kept until the tool call that it asks about has ended."""
        self._requests.append(ToolCall("", signal.text("name"), signal.values.get("input")))

    @property
    def block_model(self) -> bool:
        """Whether the model is waiting for a result."""
        return any(not call.nested for call in self.open.values())

    def is_new(self, signal: Signal) -> bool:
        """Return whether the event starts a tool call that has not been seen yet.

        A hook may wrongly report one of the model's own calls as nested. The event that corrects this also counts as
        new.
        """
        key = signal.text("id")
        if key in self.open:
            return self.open[key].nested and signal.event == "tool_start" and not signal.values.get("nested")
        return bool(key and signal.text("name")) and key not in self.seen

    def start(self, signal: Signal) -> list[StepReport]:
        """Open a new call."""
        values, key = signal.values, signal.text("id")
        call = ToolCall(
            key, signal.text("name"), values.get("input"), bool(values.get("script")), bool(values.get("nested"))
        )
        reports = (
            []
            if call.script or key in self.seen
            else [StepReport(key, StepKind.TOOL, call.name, data={"input": call.input})]
        )
        self.seen.add(key)
        self.open.setdefault(key, call).nested = call.nested
        return reports

    def end(self, signal: Signal) -> list[StepReport]:
        """Close an open call."""
        call = self.open.pop(signal.text("id"))
        unlogged = self._list_own_calls(call) if call.script and signal.values.get("nested_failed") else []
        self._requests = [each for each in self._requests if each.identity != call.identity]
        outcome = StepOutcome.FAILED if signal.values.get("failed") or unlogged else StepOutcome.COMPLETED
        outcome = StepOutcome.DENIED if signal.values.get("denied") else outcome
        self.denied = call.name if outcome is StepOutcome.DENIED else None
        failed = outcome is not StepOutcome.COMPLETED
        text = signal.text()  # The worker shortens the output after masking it.
        data = {"error": text[:MAX_ERROR_CHARACTERS]} if failed else {"output": text} if text else {}
        ended = [call]
        if unlogged:
            ended = [self.open.pop(each.id) for each in unlogged]
        elif call.script:
            ended = self._end_failed_script(call) if failed else []
        self._nested_failed = failed and call.nested
        return [StepReport(each.id, StepKind.TOOL, each.name, outcome, data) for each in ended]

    def _end_failed_script(self, script: ToolCall) -> list[ToolCall]:
        """Return the call that made a script fail, if it is still open. A refused call has no result."""
        nested = [call for call in self.open.values() if call.nested]
        own = self._list_own_calls(script)
        if not own and not self._nested_failed:
            return [self.open.pop(nested[-1].id)] if nested else [script]
        return [self.open.pop(max(own, key=lambda call: len(call.text)).id)] if own else []

    def _list_own_calls(self, script: ToolCall) -> list[ToolCall]:
        """Return the open calls whose input is in a script's source."""
        source = fold_text(script.text.replace("\\n", "").replace("\\t", ""))
        return [call for call in self.open.values() if call.nested and fold_text(call.text) in source]
