"""Compare dialogs while ignoring their timers and spinners.

Everything else must match exactly, including whitespace. Approval of one command must never apply to another that
differs by a number, slash or indent. A number therefore counts as a timer only where it cannot be part of the request:
on a dedicated timer line, in brackets after a choice or the title's question mark, or as a separate item below the
choices.

Ambiguous changes make it a new dialog, and the user is asked again. So does a countdown that increases, or a timer that
moves further than the elapsed time. Profiles can declare other animated lines in a dialog's `ticks`.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.runs.question import Choice

_MASK = "\0"
"""Placeholder for animated content. It never occurs on a screen."""
_MAX_LINE_LENGTH = 200
"""Longer lines are not searched for timers."""
_TIMER_TOLERANCE = timedelta(seconds=3)
"""Allowed drift between a displayed timer and real time, to cover rounding and stalled rendering."""

_SPINNERS = "".join(map(chr, range(0x2800, 0x2900))) + "✻✽✶✢✳✺✹✸✷∗◐◓◑◒◴◷◶◵◰◳◲◱▖▘▝▗⏳⌛"
_BARS = "─━═╌╍┄┅┈┉│┃║╭╮╰╯┌┐└┘├┤" + "".join(map(chr, range(0x2580, 0x25A0))) + "■□⬝▪▫"
_UNIT = "(?:s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?)"
_TIME = rf"(?:\d{{1,4}} ?{_UNIT}(?: ?\d{{1,2}} ?{_UNIT})*|\d{{1,2}}(?::\d\d){{1,2}})(?![\w:])"
_SECONDS = r"(?:(?:\d{1,2} ?m(?:in(?:ute)?s?)? ?)?\d{1,4} ?s(?:ec(?:ond)?s?)?|\d{1,2}(?::\d\d){1,2})(?![\w:])"
"""A countdown must include seconds. Text such as "expires in 2 hours" is part of the question."""
_WORDS = r"[A-Za-z][A-Za-z'’ ,-]*"
_REST = r"(?P<rest>[A-Za-z'’ ,.…·—-]*)"
_AUTO_ACTION = re.compile(
    r"(?i)(?:\A| )(?:auto(?:matically)?\b.*|tim(?:es|ing) out|will \w+.*"
    r"|(?:contin|proceed|accept|approv|allow|confirm|declin|deny|reject|cancel|dismiss|clos|skip|default|select|choos|expir"
    r"|resum)\w*(?:ing|s)\b.*)\Z"
)
"""Matches an announced automatic action, but not an imperative such as "Cancel the meeting in 9 s"."""
_TIMER_LINES = [
    # Examples: "Continuing in 9 s…", "Closes automatically in 5"
    re.compile(rf"(?i)(?P<fate>{_WORDS}) in (?P<down>{_SECONDS}|\d{{1,4}}(?=\W*\Z)){_REST}"),
    # Examples: "9 s left", "Time remaining 0:09"
    re.compile(rf"(?i)(?P<down>{_SECONDS}) (?:left|remaining|to go){_REST}"),
    re.compile(rf"(?i)(?:time (?:left|remaining)|countdown):? (?P<down>{_SECONDS})"),
    # Examples: "Waiting for you… 12s", "12 s elapsed"
    re.compile(rf"(?i)(?:waiting|waited|pending|elapsed)(?: [A-Za-z'’ ,-]*)?[….:]* ?(?P<up>{_TIME})"),
    re.compile(rf"(?i)(?P<up>{_TIME}) elapsed"),
]
"""Patterns for lines that contain only a timer and decoration."""
_EDGES = _SPINNERS + " \t│┃|/\\-()[]….·"

_BRACKET = re.compile(
    rf"[(\[](?P<before>(?:{_WORDS}|[A-Za-z ]*[:·,…]) ?)?(?P<time>{_TIME})(?P<after>[A-Za-z'’ ,.…·-]*)[)\]]:?\s*\Z"
)
_SPINNER_LABEL = re.compile(rf"{_MASK}[A-Za-z'’ ,.…-]*")
_QUESTION_END = re.compile(r"\?\s*(?:[(\[][A-Za-z/]{1,9}[)\]]\s*)?\Z")
_ITEM = re.compile(rf"(?:(?<=[·•,(|])|^)(?P<blank>\s*)(?P<time>{_TIME})(?=\s*(?:[·•,)|]|\Z))")
_MARKED_TIMER = re.compile(rf"{_MASK}(?P<time>[^{_MASK}]+){_MASK}")
"""Matches a timer marked by `mark_title_timer`."""


@dataclass(frozen=True, slots=True)
class DialogTimer:
    """A displayed timer's value and resolution (`tick`), in seconds.

    `down` is set for known countdowns. Other timers may run in either direction or reset on a keystroke.
    """

    seconds: int
    tick: int
    down: bool

    def is_consistent_with(self, current: DialogTimer, passed: timedelta | None) -> bool:
        """Return whether this timer could show `current` after `elapsed`, which is None if unknown."""
        if self.down and current.seconds > self.seconds:
            return False
        if passed is None or current == self:
            return True
        max_change = (passed + _TIMER_TOLERANCE).total_seconds() + max(self.tick, current.tick) - 1
        is_over = self.down and (passed - _TIMER_TOLERANCE).total_seconds() > self.seconds
        return abs(current.seconds - self.seconds) <= max_change and not is_over


@dataclass(frozen=True, slots=True)
class DialogFingerprint:
    """A dialog's rows with animated content masked, and its timers from top to bottom."""

    rows: tuple[str, ...]
    clocks: tuple[DialogTimer, ...] = ()


def fingerprint_dialog(rows: Sequence[str], choices: Sequence[Choice] = ()) -> DialogFingerprint:
    """Build a fingerprint from a dialog's rows, matching its choices from the bottom up."""
    masked: list[str] = []
    clocks: list[DialogTimer] = []
    unmatched = list(choices)
    last = _find_last_choice(rows, choices)
    for at in reversed(range(len(rows))):
        row = rows[at].rstrip()
        choice = unmatched[-1] if unmatched and at <= last else None
        if choice is not None and _is_choice_row(row, choice):
            unmatched.pop()
            masked.append(f"{choice.key}{_MASK}{_mask_choice_timer(choice.words, clocks)}")
        else:
            masked.append(_mask_row(row, clocks, below=0 <= last < at))
    return DialogFingerprint(tuple(reversed(masked)), tuple(reversed(clocks)))


def mark_title_timer(row: str) -> str:
    """Mark a bracketed timer that follows the question mark in a dialog's title."""
    found = _BRACKET.search(row) if len(row) <= _MAX_LINE_LENGTH else None
    if found is None or not _QUESTION_END.search(row[: found.start()]):
        return row
    return f"{row[: found.start()]}({found['before'] or ''}{_MASK}{found['time']}{_MASK}{found['after']})"


def fingerprints_match(
    original: DialogFingerprint, current: DialogFingerprint, *, passed: timedelta | None = None
) -> bool:
    """Return whether two fingerprints taken `elapsed` apart belong to the same dialog."""
    return original.rows == current.rows and _timers_match(original, current, passed)


def matches_with_typing(
    original: DialogFingerprint, current: DialogFingerprint, *, passed: timedelta | None = None
) -> bool:
    """Compare fingerprints, allowing for a partially typed answer.

    One row may grow or shrink at its end, and rows may be added. The first row holds the question and may change only
    if it is the only row.
    """
    if not _timers_match(original, current, passed):
        return False
    pairs = list(zip(original.rows, current.rows, strict=False))
    changed = [at for at, (one, other) in enumerate(pairs) if one != other]
    if not changed or len(current.rows) < len(original.rows):
        return len(current.rows) >= len(original.rows) > 0
    one, other = pairs[changed[0]]
    is_first = changed[0] == 0 and len(current.rows) > 1
    return len(changed) == 1 and not is_first and (one.startswith(other) or other.startswith(one))


def _timers_match(original: DialogFingerprint, current: DialogFingerprint, passed: timedelta | None) -> bool:
    """Compare timers pairwise from the top. Extra timers are ignored because they may be typed text."""
    return all(
        earlier.is_consistent_with(later, passed)
        for earlier, later in zip(original.clocks, current.clocks, strict=False)
    )


def _find_last_choice(rows: Sequence[str], choices: Sequence[Choice]) -> int:
    """Return the lowest row that shows the last choice, or -1."""
    if not choices:
        return -1
    return next((at for at in reversed(range(len(rows))) if _is_choice_row(rows[at].rstrip(), choices[-1])), -1)


def _is_choice_row(row: str, choice: Choice) -> bool:
    """Return whether the row contains only this choice, ignoring a selection marker."""
    text = row.rstrip(_BARS + " ")
    if not choice.words or not text.endswith(choice.words):
        return False
    return "".join(filter(str.isalnum, text.removesuffix(choice.words))) in (choice.key, "")


def _mask_row(row: str, clocks: list[DialogTimer], *, below: bool) -> str:
    """Mask a row's animated content and collect its timers."""
    known = _MARKED_TIMER.search(row)
    if known is not None:
        clocks.append(_parse_timer(known["time"]))
        return row[: known.start()] + _MASK + row[known.end() :]
    if not row.strip(_BARS + _SPINNERS + " \t"):
        return _MASK
    if len(row) > _MAX_LINE_LENGTH:
        return row
    whole = _mask_timer_line(row, clocks)
    if whole is not None:
        return whole
    row = _mask_spinner(row)
    found = _BRACKET.search(row)
    if found is not None and _SPINNER_LABEL.fullmatch(row, 0, found.start()):
        return row[: found.start()] + _mask_bracketed_timer(found, clocks)
    if not below:
        return row
    clocks.extend(_parse_timer(item["time"]) for item in reversed(list(_ITEM.finditer(row))))
    return _ITEM.sub(lambda item: item["blank"] + _MASK, row)


def _mask_timer_line(row: str, clocks: list[DialogTimer]) -> str | None:
    """Mask a row that contains only a timer. Returns None for any other row."""
    text = row.strip(_EDGES)
    for pattern in _TIMER_LINES:
        found = pattern.fullmatch(text)
        if found is None:
            continue
        groups = found.groupdict()
        if "fate" in groups and not _AUTO_ACTION.search(groups["fate"]):
            continue
        name = "down" if "down" in groups else "up"
        clocks.append(_parse_timer(groups[name], down=name == "down"))
        begin, end = found.span(name)
        return text[:begin] + _MASK + text[end:].rstrip(_EDGES)
    return None


def _mask_spinner(row: str) -> str:
    """Mask a leading spinner character."""
    inner = row.lstrip(" │┃")
    if len(inner) > 1 and inner[0] in _SPINNERS and inner[1] == " ":
        return _MASK + inner[1:]
    return row


def _mask_choice_timer(words: str, clocks: list[DialogTimer]) -> str:
    found = _BRACKET.search(words)
    return words if found is None else words[: found.start()] + _mask_bracketed_timer(found, clocks)


def _mask_bracketed_timer(found: re.Match[str], clocks: list[DialogTimer]) -> str:
    clocks.append(_parse_timer(found["time"]))
    return f"({found['before'] or ''}{_MASK}{found['after']})"


def _parse_timer(text: str, *, down: bool = False) -> DialogTimer:
    """Parse `1m 5s`, `0:09`, `9 seconds` or a bare number."""
    if ":" in text:
        total = 0
        for part in text.split(":"):
            total = total * 60 + int(part)
        return DialogTimer(total, 1, down)
    factors = {"s": 1, "m": 60, "h": 3600}
    parts = [(int(number), factors.get(unit, 1)) for number, unit in re.findall(r"(\d+) ?([smh]?)", text.lower())]
    return DialogTimer(sum(number * factor for number, factor in parts), min(factor for _, factor in parts), down)
