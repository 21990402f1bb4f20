"""Classify an agent's screen as ready, working, asking, blocked or unrecognised.

Dialogs are detected only when the composer (the input box) is absent, and only within the dialog's own rows. Busy
indicators are detected only near the composer. These rules keep quoted text from being mistaken for the program's
interface.

A screen that matches no rule is unrecognised. Callers may proceed past it after a timeout, but never past a blocked
screen.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from typing import Protocol

from oah.core.dialogue.screens import dialog_identity
from oah.core.dialogue.screens.menu import Menu, find_menu, has_key_hint
from oah.core.dialogue.terminal.screen import Screen
from oah.core.model.runs.question import Choice, DialogKind, Question


class PatternMatch(Protocol):
    """A regular expression match."""

    def group(self, number: int, /) -> str | None: ...


class Pattern(Protocol):
    """A compiled regular expression. Adapters supply RE2 patterns, which do not backtrack."""

    @property
    def groups(self) -> int: ...

    def search(self, text: str, /) -> PatternMatch | None: ...

    def sub(self, replacement: str, text: str, /) -> str: ...


class ScreenState(StrEnum):
    """The program's state as shown on its screen."""

    READY = "ready"
    WORKING = "working"
    ASKING = "asking"
    BLOCKED = "blocked"
    UNRECOGNISED = "unrecognised"


@dataclass(frozen=True, slots=True, kw_only=True)
class DialogRule:
    """Patterns that identify a dialog.

    The dialog extends upwards from the lowest `end` line (or the bottom of the screen), across `inside` lines, to a
    `top` line. Without `inside`, it extends downwards from the lowest matches of `lines`.

    Attributes:
        lines: Patterns that must all match within the dialog.
        choice: Matches a choice. Group 1 is its key and group 2 its label.
        offers: Fixed choices, for dialogs that do not list one per line.
        free: Whether free text is a valid answer.
        at_cursor: Whether the dialog is just the cursor's line.
        ticks: Animated lines to ignore, in addition to those that `dialog_identity.py` recognizes.
        shortened: Lines which show that the program hides part of the request.
        other: Label of the menu entry that takes free text.
        tool: The tool whose input the dialog is about, but does not show.
    """

    name: str
    kind: DialogKind
    lines: tuple[Pattern, ...]
    choice: Pattern | None = None
    offers: tuple[Choice, ...] = ()
    free: bool = False
    top: Pattern | None = None
    inside: Pattern | None = None
    end: Pattern | None = None
    at_cursor: bool = False
    ticks: tuple[Pattern, ...] = ()
    shortened: tuple[Pattern, ...] = ()
    other: str = ""
    tool: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ComposerRule:
    """Patterns that locate the composer, the program's input box.

    Attributes:
        start: Matches its first line. Optional group 1 is the draft text.
        above: Matches the line above it.
        end: Matches the line below it.
        until: Without `end`, matches a line that ends it as a blank line does.
        exclude: Excludes false matches of `start`.
        hints: Placeholder text shown when it is empty.
        footer: Maximum number of non-blank lines below it.
        at_cursor: Whether it must be on the cursor's line, as with plain prompts.
        stacked: Whether all of its lines match `start`.
        paragraphs: Without `end`, whether it continues across blank lines to the cursor. A lookalike
            of `start` below it is then a menu, and the match only an echo.
    """

    start: Pattern
    above: Pattern | None = None
    end: Pattern | None = None
    until: Pattern | None = None
    exclude: Pattern | None = None
    hints: tuple[Pattern, ...] = ()
    footer: int = 4
    at_cursor: bool = False
    stacked: bool = False
    paragraphs: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ScreenRules:
    """A profile's rules for classifying screens.

    `search_rows` is the number of non-blank lines searched from the bottom. A busy indicator must be below the composer
    or at most `busy_above` rows above it. If `busy_above` is None, it may be anywhere near the bottom. `menus`
    enables the detection of selection menus that no rule describes.
    """

    composer: ComposerRule
    busy: tuple[Pattern, ...] = ()
    dialogs: tuple[DialogRule, ...] = ()
    search_rows: int = 24
    busy_above: int | None = None
    menus: bool = False


@dataclass(frozen=True, slots=True)
class Composer:
    """The composer's inclusive row range and current draft."""

    first: int
    last: int
    draft: str


@dataclass(frozen=True, slots=True)
class Dialog:
    """A dialog found on screen.

    `whole` means that `text` contains the entire dialog and nothing else. `rows` omits animated lines and is used to
    compare dialogs. `menu` is set if a choice is made with the arrow keys.
    """

    name: str
    kind: DialogKind
    text: str
    choices: tuple[Choice, ...]
    free: bool = False
    whole: bool = True
    rows: tuple[str, ...] = ()
    menu: Menu | None = None
    tool: str = ""

    @property
    def fingerprint(self) -> dialog_identity.DialogFingerprint:
        """The dialog's content with timers and spinners masked."""
        return dialog_identity.fingerprint_dialog(self.rows or self.text.splitlines(), self.choices)

    @property
    def question(self) -> Question:
        """The dialog as a question for the user."""
        return Question(
            name=self.name,
            kind=self.kind,
            text=self.text,
            choices=self.choices,
            free=self.free or bool(self.menu and self.menu.takes_text),
            whole=self.whole,
            multiple=bool(self.menu and self.menu.checked is not None),
        )


def build_unknown_question(screen: Screen) -> Question:
    """Build a free-text question that shows an unrecognised screen to the user."""
    return Question(name="unknown", kind=DialogKind.QUESTION, text=screen.text, free=True, whole=False)


@dataclass(frozen=True, slots=True)
class ScreenClassification:
    """The result of classifying a screen."""

    condition: ScreenState
    composer: Composer | None = None
    dialog: Dialog | None = None


def classify_screen(screen: Screen, rules: ScreenRules) -> ScreenClassification:
    """Classify a screen and locate its composer or dialog."""
    composer = find_composer(screen, rules.composer)
    if composer is None:
        dialog = next(
            (seen for rule in rules.dialogs if (seen := _match_dialog(rule, screen, rules.search_rows)) is not None),
            None,
        )
        if dialog is not None:
            return ScreenClassification(
                ScreenState.BLOCKED if dialog.kind.is_blocking else ScreenState.ASKING, None, dialog
            )
    if _is_busy(screen, rules, composer):
        return ScreenClassification(ScreenState.WORKING, composer)
    if composer is not None:
        return ScreenClassification(ScreenState.READY, composer)
    if rules.menus and (dialog := _match_unknown_dialog(screen)) is not None:
        return ScreenClassification(ScreenState.ASKING, None, dialog)
    return ScreenClassification(ScreenState.UNRECOGNISED)


def is_dialog_still_shown(
    original: Dialog | None, reading: ScreenClassification, *, passed: timedelta | None = None
) -> bool:
    """Return whether the screen still shows a dialog first seen `elapsed` ago.

    Pass None for a question about an unrecognised screen. Moving the selection, typing an answer and running timers do
    not count as changes.
    """
    if original is None:
        return reading.condition is ScreenState.UNRECOGNISED
    return reading.dialog is not None and is_same_dialog(original, reading.dialog, passed=passed)


def is_same_dialog(original: Dialog, current: Dialog, *, passed: timedelta | None = None) -> bool:
    """Return whether an answer to the original dialog also applies to the one seen `elapsed` later."""
    if current.name != original.name:
        return False
    is_open = original.free and original.kind is DialogKind.QUESTION
    if is_open and dialog_identity.matches_with_typing(original.fingerprint, current.fingerprint, passed=passed):
        return True
    return dialog_identity.fingerprints_match(original.fingerprint, current.fingerprint, passed=passed)


def find_composer(screen: Screen, rule: ComposerRule) -> Composer | None:
    """Return the lowest composer that matches the rule, if it is close enough to the bottom."""
    lowest = max(screen.last_nonblank_row, screen.row) if rule.at_cursor else screen.last_nonblank_row
    for first in range(min(lowest, len(screen.lines) - 1), -1, -1):
        found = _match_composer_start(screen, rule, first)
        if found is None:
            continue
        last = _find_composer_end(screen, rule, first)
        if last is None:
            continue
        below = sum(1 for line in screen.lines[last + 1 :] if line.strip())
        if below > rule.footer or (rule.paragraphs and any(map(rule.start.search, screen.lines[last + 1 :]))):
            return None
        top = _find_composer_top(screen, rule, first)
        return Composer(top, last, _extract_draft(screen, rule, top, last))
    return None


def _match_composer_start(screen: Screen, rule: ComposerRule, row: int) -> PatternMatch | None:
    line = screen.lines[row]
    if rule.at_cursor and row != screen.row:
        return None
    if rule.exclude is not None and rule.exclude.search(line):
        return None
    if rule.above is not None and not (row and rule.above.search(screen.lines[row - 1])):
        return None
    return rule.start.search(line)


def _find_composer_top(screen: Screen, rule: ComposerRule, first: int) -> int:
    while rule.stacked and first and rule.start.search(screen.lines[first - 1]):
        first -= 1
    return first


def _find_composer_end(screen: Screen, rule: ComposerRule, first: int) -> int | None:
    """Return the composer's last row, or None if its bottom border is missing.

    If the rule defines no border, the composer ends before the next blank line.
    """
    if rule.end is None:
        row = screen.row if rule.paragraphs and _reaches_cursor(screen, first) else first
        while not rule.at_cursor and row + 1 < len(screen.lines) and screen.lines[row + 1].strip():
            if rule.until is not None and rule.until.search(screen.lines[row + 1]):
                break
            row += 1
        return row
    for row in range(first + 1, len(screen.lines)):
        if rule.end.search(screen.lines[row]):
            return row - 1
    return None


def _reaches_cursor(screen: Screen, first: int) -> bool:
    """Return whether only indented text lies between the row and the cursor, which a dialog would hide."""
    between = screen.lines[first + 1 : screen.row + 1]
    return bool(between) and not screen.cursor_hidden and not any(line[:1].strip() for line in between)


def _extract_draft(screen: Screen, rule: ComposerRule, first: int, last: int) -> str:
    lines = []
    for row in range(first, last + 1):
        line = screen.lines[row]
        if any(hint.search(line) for hint in rule.hints):
            continue
        found = rule.start.search(line)
        lines.append((found.group(1) or "") if found and rule.start.groups else line)
    return "\n".join(line.strip() for line in lines).strip()


def _is_busy(screen: Screen, rules: ScreenRules, composer: Composer | None) -> bool:
    """Return whether a busy indicator is visible outside the composer."""
    rows = [row for row, line in enumerate(screen.lines) if line.strip()]
    if composer is not None:
        rows = [row for row in rows if not composer.first <= row <= composer.last]
    search_rows = rules.search_rows
    if rules.busy_above is not None:
        search_rows = rules.busy_above + _STATUS_LINES
        if composer is not None:
            rows = [row for row in rows if row >= composer.first - rules.busy_above]
            search_rows = len(rows)
    return any(
        pattern.search(screen.lines[row]) for row in rows[max(len(rows) - search_rows, 0) :] for pattern in rules.busy
    )


_STATUS_LINES = 3
"""Bottom lines searched in addition to `busy_above` when no composer is visible."""


# Dialog detection

_MAX_DIALOG_FOOTER = 4
"""Maximum number of non-blank lines below a dialog's bottom border."""


@dataclass(frozen=True, slots=True)
class _Region:
    """A dialog's rows, from `first` to `end` (exclusive). See `Dialog` for `whole`."""

    first: int
    end: int
    whole: bool = True


def _match_dialog(rule: DialogRule, screen: Screen, search_rows: int) -> Dialog | None:
    region = _find_region(rule, screen, search_rows)
    if region is None:
        return None
    lines = [line for line in screen.lines[region.first : region.end] if line.strip()]
    if not all(any(pattern.search(line) for line in lines) for pattern in rule.lines):
        return None
    text = "\n".join(line.strip(_FRAME) for line in lines).strip()
    static_lines = [line for line in lines if not any(tick.search(line) for tick in rule.ticks)]
    title_flags = [any(pattern.search(line) for pattern in rule.lines) for line in static_lines]
    rows = tuple(
        dialog_identity.mark_title_timer(line.rstrip(_FRAME)) if is_title else line.rstrip(_FRAME)
        for line, is_title in zip(static_lines, title_flags, strict=True)
    )
    choices = _parse_choices(rule, lines)
    menu = None if choices or rule.free else find_menu(screen.lines[region.first : region.end], other=rule.other)
    choices = menu.choices if menu else choices
    whole = region.whole and not any(pattern.search(line) for line in lines for pattern in rule.shortened)
    return Dialog(rule.name, rule.kind, text, choices, rule.free or not choices, whole, rows, menu, rule.tool)


def _match_unknown_dialog(screen: Screen) -> Dialog | None:
    """Recognise a dialog by its footer of key hints, or by a menu in a box.

    Only the rows from its top border down are used, because a blinking tool call above it would make it look new.
    """
    lines = screen.lines[: screen.last_nonblank_row + 1]
    borders = [row for row, line in enumerate(lines[:-1]) if line.lstrip(" ╭").startswith("─" * 20)]
    lines = lines[borders[-1] if borders else 0 :]
    menu = find_menu(lines)
    if not lines or not (has_key_hint(lines[-1]) or (menu and lines[-1].startswith(("╰", " ╰")))):
        return None
    text = "\n".join(line.strip(_FRAME) for line in lines if line.strip(_FRAME))
    choices = menu.choices if menu else ()
    return Dialog("unknown", DialogKind.QUESTION, text, choices, free=not choices, whole=False, menu=menu)


def _find_region(rule: DialogRule, screen: Screen, search_rows: int) -> _Region | None:
    if rule.at_cursor:
        return (
            _Region(screen.row, screen.row + 1) if screen.last_nonblank_row <= screen.row < len(screen.lines) else None
        )
    if rule.inside is None:
        return _find_frameless_region(rule, screen, search_rows)
    bottom = (
        screen.last_nonblank_row
        if rule.end is None
        else _find_lowest_match(rule.end, screen, search_rows=_MAX_DIALOG_FOOTER + 1)
    )
    return None if bottom is None else _find_framed_region(rule, rule.inside, screen.lines, bottom)


def _find_frameless_region(rule: DialogRule, screen: Screen, search_rows: int) -> _Region | None:
    """Locate a frameless dialog. Rows above its first matching line may be unrelated and are excluded."""
    found = [_find_lowest_match(pattern, screen, search_rows=search_rows) for pattern in rule.lines]
    rows = [row for row in found if row is not None]
    return _Region(min(rows), screen.last_nonblank_row + 1) if rows and len(rows) == len(found) else None


def _find_framed_region(rule: DialogRule, inside: Pattern, lines: Sequence[str], bottom: int) -> _Region | None:
    """Locate a framed dialog. It is marked incomplete if its top border is ambiguous or has scrolled away."""
    first = bottom if rule.end is not None else bottom + 1
    while first and inside.search(lines[first - 1]):
        first -= 1
    if rule.top is None:
        return _Region(first, bottom + 1, whole=first > 0)
    if first and rule.top.search(lines[first - 1]):
        return _Region(first - 1, bottom + 1)
    tops = [row for row in range(first, bottom + 1) if rule.top.search(lines[row])]
    if tops:
        return _Region(tops[0], bottom + 1, whole=len(tops) == 1)
    return _Region(0, bottom + 1, whole=False) if first == 0 else None


def _find_lowest_match(pattern: Pattern, screen: Screen, *, search_rows: int) -> int | None:
    """Return the lowest matching row among the last `search_rows` non-blank rows."""
    rows = [row for row, line in enumerate(screen.lines) if line.strip()]
    return next((row for row in reversed(rows[-search_rows:]) if pattern.search(screen.lines[row])), None)


_FRAME = " │╭╮╰╯─┌┐└┘"


def _parse_choices(rule: DialogRule, lines: Sequence[str]) -> tuple[Choice, ...]:
    """Parse the last list of choices. A repeat of the first key starts a new list."""
    choices: list[Choice] = []
    if rule.choice is None:
        return rule.offers
    for line in lines:
        if (found := rule.choice.search(line)) is None:
            continue
        choice = Choice((found.group(1) or "").strip(), (found.group(2) or "").strip(_FRAME))
        if choices and choice.key == choices[0].key:
            choices.clear()
        choices.append(choice)
    return tuple(choices)
