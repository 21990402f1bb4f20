"""Sanitize text, plan how to type it into an agent, and verify that it was submitted.

Control characters are removed, and bracketed paste is used if the program enabled it. Text that the program would
interpret as a command is guarded or rejected unless the caller allows commands.

Injection has two phases. Staging waits for the text to appear in the composer (the input box). Submitting sends the
submit key on its own, then waits for the composer to empty or the program to start working. The submit key may be
repeated, but the text is written only once.
"""

from dataclasses import dataclass, replace
from datetime import timedelta
from enum import StrEnum
from typing import assert_never

from oah.core.dialogue.screens.classify import Composer, Pattern, ScreenClassification, ScreenState
from oah.core.dialogue.terminal.screen import Screen, fold_text
from oah.core.model.messaging.delivery import InjectionOutcome

PASTE_BEGIN, PASTE_END = b"\x1b[200~", b"\x1b[201~"
MAX_LINE_BYTES = 4_095
"""Longest line in canonical terminal mode. The kernel silently drops the excess."""

_TAB = "    "
"""Replaces tabs outside a bracketed paste, where they would trigger completion."""

_INVISIBLE_CHARS = " \t\n\v\f\u00a0\u1680\u2028\u2029\u202f\u205f\u2060\u3000\ufeff" + "".join(
    map(chr, range(0x2000, 0x2010))
)
"""Whitespace and zero-width characters that programs skip when detecting a command."""

SAMPLE_LENGTH = 48
"""Number of folded characters from each end of the text used to find it on screen."""

_MIN_SUFFIX_LENGTH = 8
"""Minimum number of folded characters for a visible suffix to count as the whole text."""


def sanitize_input(text: str) -> str:
    """Normalize line endings to LF and remove other control characters, including C1. Tabs are kept."""
    lines = text.replace("\r\n", "\n").replace("\r", "\n")
    return "".join(char for char in lines if char in "\n\t" or not _is_control(char))


def _is_control(char: str) -> bool:
    return char < " " or "\x7f" <= char <= "\x9f"


@dataclass(frozen=True, slots=True, kw_only=True)
class InjectionRules:
    """Rules for typing text into a program.

    Attributes:
        submit: Key that submits the text.
        clear: Key that clears one line of the composer.
        commands: Leading characters that make a text a command.
        words: Whole texts that are commands, such as `exit`. The guard does not apply to them.
        guard: Prefix that neutralizes a leading command character. Without one, such text is rejected.
        guards: Prefixes to use instead for the texts that match a pattern. They apply also without `guard`.
        pad: Matches texts that need a final space, because the submit key would complete or continue them.
        multiline: Whether newlines are allowed outside a bracketed paste.
        placeholders: Patterns shown in place of a large paste. Optional group 1 is its line or character count.
        blind: Submit without seeing the text in a composer, for plain prompts.
        blind_wait: Maximum wait before a blind submit.
        window: Timeout for each of the two phases.
        draft_timeout: How long another user's draft may occupy the composer before the text is rejected.
        resubmit_after: Delay before repeating a submit key that had no effect.
        submits: Maximum number of submit key presses.
    """

    submit: bytes = b"\r"
    clear: bytes = b"\x15"
    commands: str = ""
    words: tuple[str, ...] = ()
    guard: str = ""
    guards: tuple[tuple[Pattern, str], ...] = ()
    pad: Pattern | None = None
    multiline: bool = False
    placeholders: tuple[Pattern, ...] = ()
    blind: bool = False
    blind_wait: timedelta = timedelta(seconds=1)
    pause: timedelta = timedelta(milliseconds=50)
    pause_per_kib: timedelta = timedelta(milliseconds=10)
    longest_pause: timedelta = timedelta(seconds=1)
    window: timedelta = timedelta(seconds=5)
    draft_timeout: timedelta = timedelta(seconds=10)
    resubmit_after: timedelta = timedelta(seconds=1)
    submits: int = 3


@dataclass(frozen=True, slots=True)
class InjectionPlan:
    """The text as it will be displayed, the bytes to write, and the minimum delay before the submit key."""

    text: str
    data: bytes
    pause: timedelta


@dataclass(frozen=True, slots=True)
class InputRejection:
    """The reason that a text was rejected before anything was typed."""

    code: str
    reason: str


def plan_injection(
    text: str,
    rules: InjectionRules,
    *,
    bracketed: bool,
    canonical: bool = False,
    command: bool = False,
    one_line: bool = False,
) -> InjectionPlan | InputRejection:
    """Prepare a text for typing, or return the reason that it cannot be typed.

    Args:
        text: The raw input.
        rules: The program's input rules.
        bracketed: Whether the program has enabled bracketed paste.
        canonical: Whether the terminal is line-buffered.
        command: Allow text that the program interprets as a command.
        one_line: Replace newlines with spaces if the program accepts only one line.
    """
    clean = sanitize_input(text).rstrip("\n")
    if not clean.strip():
        return InputRejection("input_rejected", "the text is empty")
    if not command and " ".join(clean.split()).casefold() in rules.words:
        return _reject_command(f"the text {clean.strip()!r}")
    guarded = clean if command else _add_guard(clean, rules)
    if guarded is None:
        return _reject_command(f"a text that begins with {clean.lstrip(_INVISIBLE_CHARS)[0]!r}")
    clean = guarded
    if not bracketed:
        clean = _prepare_unbracketed(clean, rules, canonical=canonical, one_line=one_line)
        if not rules.multiline and "\n" in clean:
            return InputRejection("input_rejected", "the program accepts one line at a time, but the input has several")
    padding = " " if rules.pad is not None and rules.pad.search(clean) else ""
    body = (clean + padding).encode("utf-8", "replace")
    longest = max(len(line) for line in body.split(b"\n"))
    if canonical and longest > MAX_LINE_BYTES:
        return InputRejection(
            "line_too_long", f"an input line has {longest} bytes, but the program reads at most {MAX_LINE_BYTES}"
        )
    framed = PASTE_BEGIN + body + PASTE_END if bracketed else body.replace(b"\n", b"\r")
    pause = min(rules.pause + rules.pause_per_kib * (len(body) / 1024), rules.longest_pause)
    return InjectionPlan(clean, framed, pause)


def _add_guard(clean: str, rules: InjectionRules) -> str | None:
    """Return the text as the program takes it for a prompt, or None for a command that no prefix neutralizes."""
    visible = clean.lstrip(_INVISIBLE_CHARS)
    for pattern, prefix in rules.guards:
        if pattern.search(visible):
            return prefix + visible
    if not _is_command(clean, rules):
        return clean
    return rules.guard + clean.lstrip() if rules.guard else None


def _prepare_unbracketed(clean: str, rules: InjectionRules, *, canonical: bool, one_line: bool) -> str:
    """Adapt text for typing without bracketed paste, where a tab completes and a newline may submit."""
    text = clean if canonical else clean.replace("\t", _TAB)
    return text.replace("\n", " ") if one_line and not rules.multiline else text


def _reject_command(subject: str) -> InputRejection:
    return InputRejection(
        "command_refused", f"{subject} is a command of this agent; set command: true to run it as one"
    )


def _is_command(clean: str, rules: InjectionRules) -> bool:
    """Return whether the first visible character is a command prefix."""
    return clean.lstrip(_INVISIBLE_CHARS)[:1] in tuple(rules.commands)


# Finding the text on screen


def is_staged(text: str, composer: Composer | None, rules: InjectionRules) -> bool:
    """Return whether the composer shows the text, or a paste placeholder of matching size."""
    if composer is None or not composer.draft:
        return False
    if any(_matches_placeholder(pattern, composer.draft, text) for pattern in rules.placeholders):
        return True
    return _draft_matches(fold_text(composer.draft), fold_text(text))


def _matches_placeholder(pattern: Pattern, draft: str, text: str) -> bool:
    found = pattern.search(draft)
    if found is None:
        return False
    if not pattern.groups or not (size := found.group(1)):
        return True
    lines = text.count("\n")
    return int(size) in (lines, lines + 1, len(text), len(text.encode()))


def _draft_matches(seen: str, wanted: str) -> bool:
    """Return whether the agent's input box shows the text that was typed. Both arguments come from `fold_text`.

    A suffix is enough, because a long draft may scroll inside the composer. Text without letters or digits always
    matches, because the composer was empty beforehand.
    """
    if not wanted:
        return True
    if wanted[-SAMPLE_LENGTH:] in seen and wanted[:SAMPLE_LENGTH] in seen:
        return True
    return len(seen) >= min(len(wanted), _MIN_SUFFIX_LENGTH) and wanted.endswith(seen)


def is_shown(text: str, screen: Screen, mark: int) -> bool:
    """Return whether the text appears at or after absolute line `mark`, for programs without a known composer."""
    lines = "".join(screen.lines_since(mark))
    seen, expected = fold_text(lines), fold_text(text)
    if not expected:
        return "".join(text.split()) in "".join(lines.split())
    return expected[:SAMPLE_LENGTH] in seen and expected[-SAMPLE_LENGTH:] in seen


# Injection state machine


class Phase(StrEnum):
    """The phase of an injection."""

    STAGING = "staging"
    SUBMITTING = "submitting"


@dataclass(frozen=True, slots=True)
class InjectionState:
    """State of an injection in progress. Timestamps are monotonic seconds.

    `at` is the start of the current phase. `live` means that the program was already working, so a busy screen does not
    confirm the submission.
    """

    plan: InjectionPlan
    at: float
    live: bool = False
    phase: Phase = Phase.STAGING
    pressed: int = 0
    pressed_at: float = 0.0


@dataclass(frozen=True, slots=True)
class ScreenObservation:
    """The current screen, as input to the state machine.

    `shown` is the result of `is_shown` and is used only in blind mode. `moved` means that the screen has changed since
    the submit key. `wrapped` means that the text is shown, but has moved the cursor off the line of a plain prompt.
    """

    reading: ScreenClassification
    shown: bool = False
    moved: bool = False
    wrapped: bool = False


@dataclass(frozen=True, slots=True)
class Wait:
    """Check again when the screen changes or after a short timeout."""


@dataclass(frozen=True, slots=True)
class Submit:
    """Press the submit key now."""


@dataclass(frozen=True, slots=True)
class InjectionEnded:
    """The injection has finished. If it was not confirmed, `reason` explains why."""

    outcome: InjectionOutcome
    reason: str = ""


type InjectionAction = Wait | Submit | InjectionEnded


def advance_injection(
    delivery: InjectionState, seen: ScreenObservation, *, now: float, rules: InjectionRules
) -> tuple[InjectionState, InjectionAction]:
    """Return the injection's new state and the next action."""
    match delivery.phase:
        case Phase.STAGING:
            return _advance_staging(delivery, seen, now=now, rules=rules)
        case Phase.SUBMITTING:
            return _advance_submitting(delivery, seen, now=now, rules=rules)
    assert_never(delivery.phase)


def _advance_staging(
    delivery: InjectionState, seen: ScreenObservation, *, now: float, rules: InjectionRules
) -> tuple[InjectionState, InjectionAction]:
    if seen.reading.condition in (ScreenState.ASKING, ScreenState.BLOCKED):
        return delivery, InjectionEnded(InjectionOutcome.FAILED, "the input was not submitted: a dialog opened first")
    staged = is_staged(delivery.plan.text, seen.reading.composer, rules) or (rules.blind and seen.shown) or seen.wrapped
    waited = now - delivery.at
    if staged and waited >= delivery.plan.pause.total_seconds():
        return _record_submit(delivery, now), Submit()
    if rules.blind and waited >= min(rules.blind_wait, rules.window).total_seconds():
        return _record_submit(delivery, now), Submit()
    if waited < rules.window.total_seconds():
        return delivery, Wait()
    return delivery, InjectionEnded(
        InjectionOutcome.FAILED, "the input was not submitted: it did not appear in the input box"
    )


def _advance_submitting(
    delivery: InjectionState, seen: ScreenObservation, *, now: float, rules: InjectionRules
) -> tuple[InjectionState, InjectionAction]:
    staged = is_staged(delivery.plan.text, seen.reading.composer, rules)
    if not staged and _was_submitted(delivery, seen, rules):
        return delivery, InjectionEnded(InjectionOutcome.CONFIRMED)
    if now - delivery.at >= rules.window.total_seconds():
        if staged:
            return delivery, InjectionEnded(
                InjectionOutcome.FAILED, "the input is in the input box, but the agent ignored the submit key"
            )
        return delivery, InjectionEnded(
            InjectionOutcome.UNVERIFIED, "the input was sent, but the agent did not confirm it"
        )
    if (
        staged
        and delivery.pressed < rules.submits
        and now - delivery.pressed_at >= rules.resubmit_after.total_seconds()
    ):
        return replace(delivery, pressed=delivery.pressed + 1, pressed_at=now), Submit()
    return delivery, Wait()


def _was_submitted(delivery: InjectionState, seen: ScreenObservation, rules: InjectionRules) -> bool:
    condition, composer = seen.reading.condition, seen.reading.composer
    if rules.blind:
        return seen.shown and seen.moved
    if composer is not None and not composer.draft:
        return True
    return condition is ScreenState.ASKING or (condition is ScreenState.WORKING and not delivery.live)


def _record_submit(delivery: InjectionState, now: float) -> InjectionState:
    return replace(delivery, phase=Phase.SUBMITTING, at=now, pressed=1, pressed_at=now)
