"""Recognise a selection menu without a profile rule, so that a new or changed dialog can still be answered."""

import re
from collections.abc import Sequence
from dataclasses import dataclass

from oah.core.model.runs.question import Choice

_SELECTED = re.compile(r"[ │]*[❯›●>] (?=\S)")
_NUMBERED = re.compile(r"(\d+)\. +(.*)")
_CHECKBOX = re.compile(r"\[(.)\] +(.*)")
_KEY_HINT = re.compile(r"(?i)\b(?:enter (?:to )?(?:confirm|continue|select)|esc to (?:cancel|decline)$)")


@dataclass(frozen=True, slots=True)
class Menu:
    """A menu's entries, numbered from 1, and the index of the highlighted one.

    Attributes:
        takes_text: One more entry, below `choices`, takes free text.
        checked: The keys of the ticked entries, if the menu has checkboxes. A button below all entries submits it.
    """

    choices: tuple[Choice, ...]
    selected: int
    takes_text: bool = False
    checked: frozenset[str] | None = None

    def keys_for(self, chosen: Sequence[Choice], text: bytes = b"") -> tuple[bytes, ...]:
        """Return the keys that select the choices and enter the text, up to the final Enter."""
        wanted, count = {each.key for each in chosen}, len(self.choices)
        toggled, action = (wanted, b"") if self.checked is None else (wanted ^ self.checked, b" ")
        stops = [(row, action) for row, each in enumerate(self.choices) if each.key in toggled]
        if text:
            stops.append((count, text))
        if self.checked is not None:
            stops.append((count + 1, b""))
        keys, position = [], self.selected
        for row, key in stops:
            keys += [b"\x1b[B" if row > position else b"\x1b[A"] * abs(row - position) + [key]
            position = row
        return tuple(filter(None, keys))


def has_key_hint(line: str) -> bool:
    """Return whether a line looks like the footer of a dialog."""
    return _KEY_HINT.search(line) is not None


def find_menu(lines: Sequence[str], *, other: str = "") -> Menu | None:
    """Find the lowest highlighted row and the adjacent rows that are aligned with it. `other` labels a text entry."""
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
    return _build_menu(list(entries.values()), list(entries).index(selected), other)


def _build_menu(labels: list[str], selected: int, other: str) -> Menu:
    takes_text, checked = bool(other) and other in labels[-1], None
    if takes_text:
        labels = labels[:-1]
        if boxes := [box for label in labels if (box := _CHECKBOX.match(label))]:
            labels = [box[2] for box in boxes]
            checked = frozenset(str(number) for number, box in enumerate(boxes, 1) if box[1] != " ")
    choices = tuple(Choice(str(number), label) for number, label in enumerate(labels, 1))
    return Menu(choices, selected, takes_text, checked)
