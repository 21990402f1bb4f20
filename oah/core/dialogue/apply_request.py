"""Show a child's change in the question with which a lead's program asks to apply it."""

import json
from collections.abc import Iterable
from typing import Any

from oah.core.dialogue.protocol.fields import get_object, get_text
from oah.core.model.runs.question import MAX_QUESTION_CHARACTERS, DialogKind, Question
from oah.core.model.sessions.delegation import SERVER_NAME
from oah.core.parsing.patch import FilePatch


def find_child_to_apply(question: Question) -> str | None:
    """Return the child's name if the question asks to approve `apply`."""
    return get_text(_read_arguments(question), "name") or None


def applies_from_base(question: Question) -> bool:
    """Return whether the question asks to approve an `apply` of a child's whole change."""
    return get_text(_read_arguments(question), "from_base") == "yes"


def _read_arguments(question: Question) -> Any:
    """Return the arguments of a call of `apply`, or None. The call's input is the question's last line."""
    lines = question.text.splitlines()
    if question.kind is not DialogKind.PERMISSION or question.commands or not lines:
        return None
    try:
        given = json.loads(lines[-1])
    except ValueError, RecursionError:
        return None
    if f"mcp__{SERVER_NAME}__apply" in lines:
        return given
    is_apply = get_text(given, "server") == SERVER_NAME and get_text(given, "tool") in ("apply", "")
    return get_object(given, "arguments") if is_apply else None


def list_edits(files: Iterable[FilePatch]) -> tuple[dict[str, str], ...]:
    """Return a change as a question's edits. A file that does not fit appears with its size."""
    edits, room = [], MAX_QUESTION_CHARACTERS
    for file in files:
        old, new = _read_sides(file)
        if len(old) + len(new) > room:
            old, new = "", f"[too long to show: +{file.insertions} -{file.deletions}]\n"
        room -= len(file.path) + len(old) + len(new)
        edits.append({"path": file.path, "old": old, "new": new})
    return tuple(edits)


def _read_sides(file: FilePatch) -> tuple[str, str]:
    """Return the old and the new text of a file's hunks.

    The new text starts with a note for each change that has no lines, such as a rename or a new mode.
    """
    header, _, hunks = file.text.decode(errors="replace").partition("\n@@ ")
    facts = [f"[{line}]" for line in header.split("\n") if line.startswith(("rename from", "deleted file"))]
    if file.mode_note:
        facts.append(f"[{file.mode_note.replace('_', ' ')}]")
    if file.binary:
        facts.append("[binary content]")
    lines = [" ..." if line.startswith("@@ ") else line for line in hunks.split("\n")[1:]]
    old = [line[1:] for line in lines if line.startswith((" ", "-"))]
    new = [line[1:] for line in lines if line.startswith((" ", "+"))]
    return "".join(f"{line}\n" for line in old), "".join(f"{line}\n" for line in (*facts, *new))
