"""Whether two dialogs ask the same, though one of them has gone on counting.

A countdown ("Continuing in 9 s…") or a spinner inside a dialog is none of what it asks. All else is, to the last blank:
two commands that differ in a number, a slash or an indent are two questions, for an answer to the one must never reach
the other. So a number ticks only where it cannot be a part of what is to be allowed: in a line of its own that says how
long the dialog stays or has stayed, in brackets after a choice or after the question mark of the program's own line, or
as an item of its own below the choices. In doubt nothing ticks, and somebody is asked anew. A countdown that is longer
than it was began anew, and a clock that has moved further than time has passed is another one: those are other
questions, too.

Other forms are for profiles to name (`ticks` of a dialog's rule).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.question import Choice

_MASK = "\0"
"""In the place of what ticks; no screen shows it."""
_MAX_LINE_LENGTH = 200
"""Characters of a line in which something is looked for."""
_TIMER_TOLERANCE = timedelta(seconds=3)
"""By so much a clock may have moved further than time has passed, and be over longer: it shows whole seconds, and a
machine that stalls shows it late."""

_SPINNERS = "".join(map(chr, range(0x2800, 0x2900))) + "✻✽✶✢✳✺✹✸✷∗◐◓◑◒◴◷◶◵◰◳◲◱▖▘▝▗⏳⌛"
_BARS = "─━═╌╍┄┅┈┉│┃║╭╮╰╯┌┐└┘├┤" + "".join(map(chr, range(0x2580, 0x25A0))) + "■□⬝▪▫"
_UNIT = "(?:s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?)"
_TIME = rf"(?:\d{{1,4}} ?{_UNIT}(?: ?\d{{1,2}} ?{_UNIT})*|\d{{1,2}}(?::\d\d){{1,2}})(?![\w:])"
_SECONDS = r"(?:(?:\d{1,2} ?m(?:in(?:ute)?s?)? ?)?\d{1,4} ?s(?:ec(?:ond)?s?)?|\d{1,2}(?::\d\d){1,2})(?![\w:])"
"""Who counts down shows seconds: a link that "expires in 2 hours" is what is asked about."""
_WORDS = r"[A-Za-z][A-Za-z'’ ,-]*"
_REST = r"(?P<rest>[A-Za-z'’ ,.…·—-]*)"
_AUTO_ACTION = re.compile(
    r"(?i)(?:\A| )(?:auto(?:matically)?\b.*|tim(?:es|ing) out|will \w+.*"
    r"|(?:contin|proceed|accept|approv|allow|confirm|declin|deny|reject|cancel|dismiss|clos|skip|default|select|choos|expir"
    r"|resum)\w*(?:ing|s)\b.*)\Z"
)
"""What a program says that it is about to do; an order ("Cancel the meeting in 9 s") is none of that."""
_TIMER_LINES = [
    # as in: Continuing in 9 s…, Closes automatically in 5
    re.compile(rf"(?i)(?P<fate>{_WORDS}) in (?P<down>{_SECONDS}|\d{{1,4}}(?=\W*\Z)){_REST}"),
    # as in: 9 s left, Time remaining 0:09
    re.compile(rf"(?i)(?P<down>{_SECONDS}) (?:left|remaining|to go){_REST}"),
    re.compile(rf"(?i)(?:time (?:left|remaining)|countdown):? (?P<down>{_SECONDS})"),
    # as in: Waiting for you… 12s, 12 s elapsed
    re.compile(rf"(?i)(?:waiting|waited|pending|elapsed)(?: [A-Za-z'’ ,-]*)?[….:]* ?(?P<up>{_TIME})"),
    re.compile(rf"(?i)(?P<up>{_TIME}) elapsed"),
]
"""Lines that are nothing but a clock, once decoration is stripped."""
_EDGES = _SPINNERS + " \t│┃|/\\-()[]….·"

_BRACKET = re.compile(
    rf"[(\[](?P<before>(?:{_WORDS}|[A-Za-z ]*[:·,…]) ?)?(?P<time>{_TIME})(?P<after>[A-Za-z'’ ,.…·-]*)[)\]]:?\s*\Z"
)
_SPINNER_LABEL = re.compile(rf"{_MASK}[A-Za-z'’ ,.…-]*")
_QUESTION_END = re.compile(r"\?\s*(?:[(\[][A-Za-z/]{1,9}[)\]]\s*)?\Z")
_ITEM = re.compile(rf"(?:(?<=[·•,(|])|^)(?P<blank>\s*)(?P<time>{_TIME})(?=\s*(?:[·•,)|]|\Z))")
_MARKED_TIMER = re.compile(rf"{_MASK}(?P<time>[^{_MASK}]+){_MASK}")
"""A clock that `titled` has found."""


@dataclass(frozen=True, slots=True)
class DialogTimer:
    """What one shows, in seconds, and how many of them its next tick is. ``down``: it counts down; else nobody knows
    which way, or it begins anew with any key."""

    seconds: int
    tick: int
    down: bool

    def is_consistent_with(self, now: DialogTimer, passed: timedelta | None) -> bool:
        """Whether it may show ``now`` after so long a time; None: nobody knows how long."""
        if self.down and now.seconds > self.seconds:
            return False
        if passed is None or now == self:
            return True
        max_change = (passed + _TIMER_TOLERANCE).total_seconds() + max(self.tick, now.tick) - 1
        is_over = self.down and (passed - _TIMER_TOLERANCE).total_seconds() > self.seconds
        return abs(now.seconds - self.seconds) <= max_change and not is_over


@dataclass(frozen=True, slots=True)
class DialogFingerprint:
    """What of a dialog is asked. ``rows``: without what ticks; ``clocks``: its times, from the first to the last."""

    rows: tuple[str, ...]
    clocks: tuple[DialogTimer, ...] = ()


def fingerprint_dialog(rows: Sequence[str], choices: Sequence[Choice] = ()) -> DialogFingerprint:
    """Of the rows of a dialog, of which the last list of choices is its own."""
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
    """A row by which the program asks, with a clock in brackets behind its question mark known as one."""
    found = _BRACKET.search(row) if len(row) <= _MAX_LINE_LENGTH else None
    if found is None or not _QUESTION_END.search(row[: found.start()]):
        return row
    return f"{row[: found.start()]}({found['before'] or ''}{_MASK}{found['time']}{_MASK}{found['after']})"


def fingerprints_match(asked: DialogFingerprint, now: DialogFingerprint, *, passed: timedelta | None = None) -> bool:
    """Whether ``now``, seen so much later, still asks what ``asked`` did."""
    return asked.rows == now.rows and _timers_match(asked, now, passed)


def matches_with_typing(asked: DialogFingerprint, now: DialogFingerprint, *, passed: timedelta | None = None) -> bool:
    """The same, where a text is being typed in: one row may have grown or shrunk at its end, and rows may have been
    added; the first says what is asked, unless it is the only one."""
    if not _timers_match(asked, now, passed):
        return False
    pairs = list(zip(asked.rows, now.rows, strict=False))
    changed = [at for at, (one, other) in enumerate(pairs) if one != other]
    if not changed or len(now.rows) < len(asked.rows):
        return len(now.rows) >= len(asked.rows) > 0
    one, other = pairs[changed[0]]
    is_first = changed[0] == 0 and len(now.rows) > 1
    return len(changed) == 1 and not is_first and (one.startswith(other) or other.startswith(one))


def _timers_match(asked: DialogFingerprint, now: DialogFingerprint, passed: timedelta | None) -> bool:
    """The clocks that both have, from the first on: a text that looks like one may have been typed below them."""
    return all(was.is_consistent_with(is_, passed) for was, is_ in zip(asked.clocks, now.clocks, strict=False))


def _find_last_choice(rows: Sequence[str], choices: Sequence[Choice]) -> int:
    """The lowest row that offers the last of them; -1: none does."""
    if not choices:
        return -1
    return next((at for at in reversed(range(len(rows))) if _is_choice_row(rows[at].rstrip(), choices[-1])), -1)


def _is_choice_row(row: str, choice: Choice) -> bool:
    """Whether it is nothing but this choice, marked or not."""
    text = row.rstrip(_BARS + " ")
    if not choice.words or not text.endswith(choice.words):
        return False
    return "".join(filter(str.isalnum, text.removesuffix(choice.words))) == choice.key


def _mask_row(row: str, clocks: list[DialogTimer], *, below: bool) -> str:
    """The row without what ticks in it."""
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
    """A row that is a clock and nothing else."""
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
    """A spinner before a text is none of it."""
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
    """``1m 5s``, ``0:09``, ``9 seconds`` or a bare number."""
    if ":" in text:
        total = 0
        for part in text.split(":"):
            total = total * 60 + int(part)
        return DialogTimer(total, 1, down)
    factors = {"s": 1, "m": 60, "h": 3600}
    parts = [(int(number), factors.get(unit, 1)) for number, unit in re.findall(r"(\d+) ?([smh]?)", text.lower())]
    return DialogTimer(sum(number * factor for number, factor in parts), min(factor for _, factor in parts), down)
