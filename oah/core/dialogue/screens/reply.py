"""Extract an agent's reply from the screen, between the echoed prompt and the composer.

This is best effort: programs wrap and decorate their output, and the alternate screen has no scrollback. For exact
replies, a profile can configure a transcript or headless mode.
"""

import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import takewhile

from oah.core.dialogue.screens.classify import ComposerRule, Pattern, find_composer
from oah.core.dialogue.terminal.screen import Screen, fold_text


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplyRules:
    """Patterns that delimit a reply. In `echo`, `begin` and `trim`, group 1 captures the text.

    Attributes:
        echo: A line of the echoed prompt.
        begin: The first line of the reply.
        noise: Lines to skip.
        stop: Lines that end the reply.
        trim: A line with decoration to remove, such as a scroll bar.
    """

    echo: Pattern | None = None
    begin: Pattern | None = None
    noise: tuple[Pattern, ...] = ()
    stop: tuple[Pattern, ...] = ()
    trim: Pattern | None = None


def extract_reply(screen: Screen, text: str, rules: ReplyRules, composer: ComposerRule, *, mark: int) -> str:
    """Extract the reply to the prompt `text`.

    `mark` is the absolute line number where the prompt was entered. It is ignored on the alternate screen, where line
    numbers do not survive a repaint.
    """
    lines = _trim_lines(screen.lines if screen.alternate else screen.lines_since(mark), rules)
    found = find_composer(screen, composer)
    if found is not None:
        above = found.first - (1 if composer.above is not None else 0)
        lines = lines[: max(len(lines) - len(screen.lines) + above, 0)]
    reply_lines = _collect_reply_lines(lines[_find_echo_end(lines, text, rules, first=composer.at_cursor) :], rules)
    if not reply_lines and rules.begin is not None:  # history was repainted: use the last reply
        visible = _trim_lines(screen.lines[: found.first] if found is not None else screen.lines, rules)
        begins = [at for at, line in enumerate(visible) if rules.begin.search(line)]
        reply_lines = _collect_reply_lines(visible[begins[-1] :], rules) if begins else []
        if not begins and _starts_off_screen(screen, visible, rules, mark=mark):
            rest = lines[_find_echo_end(lines, text, rules, first=False) :]  # the start has scrolled away
            reply_lines = _collect_reply_lines(rest, replace(rules, begin=None))
            return textwrap.dedent("\n".join(reply_lines)).strip("\n")
    return _dedent_reply(reply_lines, rules).strip("\n")


def extract_new_text(screen: Screen, before: Screen, text: str, rules: ReplyRules, composer: ComposerRule) -> str:
    """Return the lines after the echo of `text`. Without an echo, return those that were not shown `before`."""
    found = find_composer(screen, composer)
    lines = _trim_lines([*screen.above, *screen.lines[: found.first if found else None]], rules)
    if echo_end := _find_echo_end(lines, text, rules, first=False):
        lines = lines[echo_end:]
    else:
        earlier = {fold_text(line) for line in _trim_lines([*before.above, *before.lines], rules)}
        lines = list(takewhile(lambda line: (fold_text(line) or "-") not in earlier, reversed(lines)))[::-1]
    kept = [line for line in _collect_reply_lines(lines, replace(rules, begin=None)) if fold_text(line)]
    return textwrap.dedent("\n".join(kept))


def shows_echo(screen: Screen, text: str, rules: ReplyRules) -> bool:
    """Return whether the screen or its scrollback repeats the prompt."""
    return bool(_find_echo_end(_trim_lines([*screen.above, *screen.lines], rules), text, rules, first=False))


TRUNCATION_NOTICE = "[... the beginning has scrolled off the program's screen; the recording has it ...]"
"""Prepended to a reply whose beginning could not be read."""
_MIN_SUFFIX_LENGTH = 8
"""Number of trailing folded characters needed to recognize the prompt."""


def is_reply_truncated(screen: Screen, text: str, rules: ReplyRules, composer: ComposerRule, *, mark: int) -> bool:
    """Return whether the beginning of the reply is no longer available.

    The alternate screen has no scrollback, so a reply there is complete only if the text before it is still visible.
    """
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
    """Return whether any lines after `mark` have been dropped from the scrollback."""
    return screen.scrolled - mark > len(screen.above)


def _starts_off_screen(screen: Screen, visible: Sequence[str], rules: ReplyRules, *, mark: int) -> bool:
    if not screen.alternate:
        return _exceeds_scrollback(screen, mark=mark)
    return rules.echo is not None and _is_scrolled(visible, rules)


def _match_first_line(lines: Sequence[str], begin: Pattern) -> list[bool]:
    """Test the first non-blank line against `begin`. The result is empty if all lines are blank."""
    return [begin.search(line) is not None for line in lines if line.strip()][:1]


def _shows_prompt_suffix(wanted: str, lines: Sequence[str]) -> bool:
    """Return whether a line shows the end of the prompt, whose beginning may have scrolled away."""
    seen = [fold_text(line) for line in lines]
    return any(len(line) >= min(_MIN_SUFFIX_LENGTH, len(wanted)) and wanted.endswith(line) for line in seen if line)


def _trim_lines(lines: Sequence[str], rules: ReplyRules) -> list[str]:
    if rules.trim is None:
        return list(lines)
    found = [(line, rules.trim.search(line)) for line in lines]
    return [line if match is None else match.group(1) or "" for line, match in found]


def _dedent_reply(reply_lines: Sequence[str], rules: ReplyRules) -> str:
    """Remove common indentation. A first line matched by `begin` has lost its prefix and is left alone."""
    if rules.begin is None or not reply_lines:
        return textwrap.dedent("\n".join(reply_lines))
    rest = textwrap.dedent("\n".join(reply_lines[1:]))
    return "\n".join((reply_lines[0], rest)) if len(reply_lines) > 1 else reply_lines[0]


def _find_echo_end(lines: Sequence[str], text: str, rules: ReplyRules, *, first: bool) -> int:
    """Return the index of the line after the prompt's last echo, or 0 if the echo is missing or abbreviated.

    Set `first` to use the first echo, for programs whose reply may repeat the prompt.
    """
    expected = fold_text(text)
    for at in range(len(lines)) if first else reversed(range(len(lines))):
        end = _match_echo(lines, at, expected, rules)
        if end is not None:
            return end
    return 0


def _match_echo(lines: Sequence[str], at: int, wanted: str, rules: ReplyRules) -> int | None:
    """Match a possibly wrapped echo starting at row `at`, and return the row after it or None."""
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
    """Return whether the prompt has scrolled away or is pinned to the top line."""
    shown = [line for line in lines if line.strip()]
    return rules.echo is not None and not any(rules.echo.search(line) for line in shown[1:])


def _collect_reply_lines(lines: Sequence[str], rules: ReplyRules) -> list[str]:
    reply_lines: list[str] = []
    in_reply = rules.begin is None
    for line in lines:
        found = rules.begin.search(line) if rules.begin is not None else None
        if found is not None and rules.begin is not None:
            in_reply = True
            reply_lines.append((found.group(1) or "") if rules.begin.groups else line)
        elif any(pattern.search(line) for pattern in rules.stop):
            break
        elif in_reply and not any(pattern.search(line) for pattern in rules.noise):
            reply_lines.append(line)
    return reply_lines
