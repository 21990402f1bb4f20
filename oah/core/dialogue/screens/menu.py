"""Recognise a selection menu without a profile rule, so that a new or changed dialog can still be answered."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from oah.core.model.question import Choice

_SELECTED = re.compile(r"[ │]*[❯›●>] (?=\S)")
_NUMBERED = re.compile(r"(\d+)\. +(.*)")
_KEY_HINT = re.compile(r"(?i)\b(?:enter (?:to )?(?:confirm|continue|select)|esc to (?:cancel|decline)$)")


@dataclass(frozen=True, slots=True)
class Menu:
    """A menu's entries, numbered from 1, and the index of the highlighted one."""

    choices: tuple[Choice, ...]
    selected: int

    def keys_for(self, choice: Choice) -> tuple[bytes, ...]:
        """Return the arrow keys that move the highlight to a choice."""
        distance = [each.key for each in self.choices].index(choice.key) - self.selected
        return (b"\x1b[B" if distance > 0 else b"\x1b[A",) * abs(distance)


def has_key_hint(line: str) -> bool:
    """Return whether a line looks like the footer of a dialog."""
    return _KEY_HINT.search(line) is not None


def find_menu(lines: Sequence[str]) -> Menu | None:
    """Find the lowest highlighted row and the adjacent rows that are aligned with it."""
    marked = [(row, match.end()) for row, line in enumerate(lines) if (match := _SELECTED.match(line))]
    if not marked:
        return None
    selected, column = marked[-1]
    labels = [
        line[column:].rstrip(" │") if row == selected or not line[:column].strip(" │") else ""
        for row, line in enumerate(lines)
    ]
    first = last = selected
    while first and labels[first - 1]:
        first -= 1
    while last + 1 < len(lines) and labels[last + 1] and not has_key_hint(labels[last + 1]):
        last += 1
    # Rows with a deeper indent continue or describe the entry above them.
    entries = {row: labels[row] for row in range(first, last + 1) if labels[row][:1].strip()}
    if _NUMBERED.match(labels[selected]):
        entries = {row: found[2] for row, label in entries.items() if (found := _NUMBERED.match(label))}
    if len(entries) < 2 or selected not in entries:
        return None
    choices = tuple(Choice(str(number), label) for number, label in enumerate(entries.values(), 1))
    return Menu(choices, list(entries).index(selected))
