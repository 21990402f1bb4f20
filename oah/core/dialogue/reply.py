"""The reply of a program, read from its screens: what stands between our text and the composer.

A best effort by nature: a program wraps and frames what it says, and one that draws on its other screen scrolls it out
of reach. A program's own record, or its headless mode, says it exactly; profiles name those.
"""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, replace

from oah.core.dialogue.reading import ComposerRule, Pattern, find_composer
from oah.core.dialogue.screen import Screen, fold_text


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplyRules:
    """`echo`: a line of our own text as the program shows it, group 1 the text. `begin`: the first line of what the
    program says, group 1 its text. `noise`: lines that are none of it. `stop`: a line that ends it.
    `trim`: what is drawn beside its text (a scroll bar), group 1 the text."""

    echo: Pattern | None = None
    begin: Pattern | None = None
    noise: tuple[Pattern, ...] = ()
    stop: tuple[Pattern, ...] = ()
    trim: Pattern | None = None


def extract_reply(screen: Screen, text: str, rules: ReplyRules, composer: ComposerRule, *, mark: int) -> str:
    """What the program said to `text`. `mark`: the line (counted from the first that ever was) from which on it was
    given; a program on its other screen counts anew with each repaint, so there it says nothing."""
    lines = _trim_lines(screen.lines if screen.alternate else screen.lines_since(mark), rules)
    found = find_composer(screen, composer)
    if found is not None:
        above = found.first - (1 if composer.above is not None else 0)
        lines = lines[: max(len(lines) - len(screen.lines) + above, 0)]
    reply_lines = _collect_reply_lines(lines[_find_echo_end(lines, text, rules, first=composer.at_cursor) :], rules)
    if not reply_lines and rules.begin is not None:  # it repaints all it ever said: the last of it is the reply
        visible = _trim_lines(screen.lines[: found.first] if found is not None else screen.lines, rules)
        begins = [at for at, line in enumerate(visible) if rules.begin.search(line)]
        reply_lines = _collect_reply_lines(visible[begins[-1] :], rules) if begins else []
        if not begins and _starts_off_screen(screen, visible, rules, mark=mark):
            rest = lines[_find_echo_end(lines, text, rules, first=False) :]  # its beginning has scrolled out of reach
            reply_lines = _collect_reply_lines(rest, replace(rules, begin=None))
            return textwrap.dedent("\n".join(reply_lines)).strip("\n")
    return _dedent_reply(reply_lines, rules).strip("\n")


TRUNCATION_NOTICE = "[... the beginning has scrolled off the program's screen; the recording has it ...]"
"""Before a reply of which only the end could be read."""
_MIN_SUFFIX_LENGTH = 8
"""Folded characters at the end of our text by which it is known to stand there."""


def is_reply_truncated(screen: Screen, text: str, rules: ReplyRules, composer: ComposerRule, *, mark: int) -> bool:
    """Whether the beginning of a reply is out of reach: on a program's other screen nothing that scrolls away is kept,
    so the reply is whole only where what stands before it still shows."""
    if not screen.alternate:
        return _exceeds_scrollback(screen, mark=mark)
    found = find_composer(screen, composer)
    visible = _trim_lines(screen.lines[: found.first] if found is not None else screen.lines, rules)
    after = _find_echo_end(visible, text, rules, first=False)
    if after and rules.begin is not None and any(_match_first_line(visible[after:], rules.begin)):
        return False
    if rules.echo is not None:
        return _is_scrolled(visible, rules)
    return after == 0 and not _shows_prompt_suffix(fold_text(text), visible)


def _exceeds_scrollback(screen: Screen, *, mark: int) -> bool:
    """Whether lines since the mark are kept no more."""
    return screen.scrolled - mark > len(screen.above)


def _starts_off_screen(screen: Screen, visible: Sequence[str], rules: ReplyRules, *, mark: int) -> bool:
    if not screen.alternate:
        return _exceeds_scrollback(screen, mark=mark)
    return rules.echo is not None and _is_scrolled(visible, rules)


def _match_first_line(lines: Sequence[str], begin: Pattern) -> list[bool]:
    """Whether the first of them that is not blank is the first of what the program says."""
    return [begin.search(line) is not None for line in lines if line.strip()][:1]


def _shows_prompt_suffix(wanted: str, lines: Sequence[str]) -> bool:
    """Whether the end of our text is among them: its beginning may have scrolled away before the reply began."""
    seen = [fold_text(line) for line in lines]
    return any(len(line) >= min(_MIN_SUFFIX_LENGTH, len(wanted)) and wanted.endswith(line) for line in seen if line)


def _trim_lines(lines: Sequence[str], rules: ReplyRules) -> list[str]:
    if rules.trim is None:
        return list(lines)
    found = [(line, rules.trim.search(line)) for line in lines]
    return [line if match is None else match.group(1) or "" for line, match in found]


def _dedent_reply(said: Sequence[str], rules: ReplyRules) -> str:
    """Without the indent that all lines have; what follows a first line that was cut free of its mark has its own."""
    if rules.begin is None or not said:
        return textwrap.dedent("\n".join(said))
    rest = textwrap.dedent("\n".join(said[1:]))
    return "\n".join((said[0], rest)) if len(said) > 1 else said[0]


def _find_echo_end(lines: Sequence[str], text: str, rules: ReplyRules, *, first: bool) -> int:
    """The line after the lowest echo of our text (`first`: the highest, of programs that may say the same); 0 where
    there is none (shown shortened, or gone)."""
    expected = fold_text(text)
    for at in range(len(lines)) if first else reversed(range(len(lines))):
        end = _match_echo(lines, at, expected, rules)
        if end is not None:
            return end
    return 0


def _match_echo(lines: Sequence[str], at: int, wanted: str, rules: ReplyRules) -> int | None:
    """Where our text ends if it begins in this line, however it was wrapped."""
    left = wanted
    for row in range(at, len(lines)):
        seen = fold_text(_extract_echo_text(lines[row], rules))
        if not seen:
            if row == at:
                return None
            continue
        if not left.startswith(seen):
            return None
        left = left[len(seen) :]
        if not left:
            return row + 1
    return None


def _extract_echo_text(line: str, rules: ReplyRules) -> str:
    found = rules.echo.search(line) if rules.echo is not None else None
    return line if found is None else found.group(1) or ""


def _is_scrolled(lines: Sequence[str], rules: ReplyRules) -> bool:
    """Whether our text has scrolled away, or stays on top while what follows it scrolls."""
    shown = [line for line in lines if line.strip()]
    return rules.echo is not None and not any(rules.echo.search(line) for line in shown[1:])


def _collect_reply_lines(lines: Sequence[str], rules: ReplyRules) -> list[str]:
    reply_lines: list[str] = []
    begun = rules.begin is None
    for line in lines:
        found = rules.begin.search(line) if rules.begin is not None else None
        if found is not None and rules.begin is not None:
            begun = True
            reply_lines.append((found.group(1) or "") if rules.begin.groups else line)
        elif any(pattern.search(line) for pattern in rules.stop):
            break
        elif begun and not any(pattern.search(line) for pattern in rules.noise):
            reply_lines.append(line)
    return reply_lines
