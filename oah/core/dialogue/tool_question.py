"""Complete a dialog that shows only part of a tool call with the input from the program's log."""

from collections.abc import Iterable
from dataclasses import replace

from oah.core.dialogue.screens.classify import Dialog
from oah.core.dialogue.terminal.screen import fold_text
from oah.core.dialogue.tool_calls import ToolCall, find_commands
from oah.core.model.runs.question import MAX_QUESTION_CHARACTERS, DialogKind, Question

_MIN_SHARED_LINES = 3


def needs_tool_input(dialog: Dialog) -> bool:
    """Return whether the dialog lacks part of the call that it asks about."""
    return bool(dialog.tool) or (dialog.kind is DialogKind.PERMISSION and not dialog.whole)


def complete_question(dialog: Dialog, calls: Iterable[ToolCall]) -> Question:
    """Return the dialog's question with the whole input. It stays incomplete unless one open call fits best."""
    lines = dialog.text.splitlines()
    texts = {call.text for call in calls if not call.script and dialog.tool in ("", call.name)}
    shared = {text: [] if dialog.tool else _shared_lines(lines, fold_text(text)) for text in texts}
    best = max([0 if dialog.tool else _MIN_SHARED_LINES, *map(len, shared.values())])
    match [text for text in texts if len(shared[text]) == best]:
        case [text] if len(text) <= MAX_QUESTION_CHARACTERS:
            rest = [line for line in lines if line not in shared[text]]
            return replace(dialog.question, text="\n".join([text, *rest]), whole=True)
    return replace(dialog.question, whole=False)


def add_commands(question: Question, calls: Iterable[ToolCall]) -> Question:
    """Return the question with the commands of the open calls that it shows."""
    lines = [fold_text(line) for line in question.text.splitlines()]
    starts = [index for index, line in enumerate(lines) if line]

    def is_shown(command: str) -> bool:
        folded = fold_text(command)
        return any(folded.startswith(lines[index]) and "".join(lines[index:]).startswith(folded) for index in starts)

    commands = (each for call in calls if not call.name.startswith("mcp__") for each in find_commands(call.input))
    return replace(question, commands=tuple(filter(is_shown, commands)))


def _shared_lines(lines: list[str], folded_input: str) -> list[str]:
    """Return the lines that show part of the input, possibly after a line number."""
    folded = ((line, fold_text(line.lstrip("0123456789")) or fold_text(line)) for line in lines)
    return [line for line, text in folded if text and text in folded_input]
