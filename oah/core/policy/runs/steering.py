"""Decide which steering texts a model lacks, and add them to its next input."""

import re
from collections.abc import Iterable, Sequence

from oah.core.model.runs.steering import LoggedInputs, Steering, SteeringState

NOTICE_START = "[OAH] The text below was sent"
_NOT_WORD = re.compile(r"\W+")


def list_unread(texts: Iterable[Steering], logged: LoggedInputs | None, run_id: str) -> list[Steering]:
    """Return the texts that the conversation lacks. `logged` is None if the program has no transcript.

    A text that was once read can be missing too, as after the restore of a checkpoint. Any other text counts only if
    the latest turn has it, because a person may send the same words again.
    """
    if logged is None:
        return [each for each in texts if each.state is not SteeringState.READ]
    prompt, *added = logged.latest or [""]
    latest = _fold("\n".join([prompt.partition(NOTICE_START)[2], *added]))
    earlier = _fold("\n".join(logged.earlier))
    unread = []
    for each in texts:
        lines = _fold(each.text)
        was_read = each.state is SteeringState.READ
        is_latest = (was_read or logged.run_id in (run_id, each.run_id)) and _remove(latest, lines)
        if not (is_latest or (was_read and _remove(earlier, lines))):
            unread.append(each)
    return unread


def add_steering(text: str, unread: Sequence[Steering], run_id: str) -> str:
    """Extend the input of a run's turn with the texts that the model lacks."""
    is_own = all(each.run_id == run_id for each in unread)
    when = "while you worked on this request" if is_own else "during the previous request, before the one above"
    notice = f"{NOTICE_START} {when}, and may not have reached you. Take it into account before you continue."
    return "\n\n".join([text, notice, *(each.text for each in unread)])


def describe_undelivered(count: int) -> str:
    """Return the warning of a run that ends before its model has had all steering text."""
    return f"the run ended before the model had read {count} steering text{'s' if count != 1 else ''}"


def _fold(text: str) -> list[str]:
    """Split a text into lines without spaces and punctuation, which a driver may escape and a program may change."""
    return [_NOT_WORD.sub("", line) or line.strip() for line in text.splitlines() if line.strip()]


def _remove(lines: list[str], part: list[str]) -> bool:
    """Remove the first occurrence of consecutive lines, and return whether there was one."""
    start = next((index for index in range(len(lines) + 1) if lines[index : index + len(part)] == part), None)
    if start is not None:
        del lines[start : start + len(part)]
    return start is not None
