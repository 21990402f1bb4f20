"""Detect the end of a full-screen program's turn.

The program's log decides where the profile can read one. Otherwise the screen must be ready and quiet, and the program
must have worked or replied since the submit, because the screen may still show the previous turn.
"""

from dataclasses import dataclass, replace
from datetime import timedelta
from typing import assert_never

from oah.core.dialogue.screens.classify import Dialog, ScreenClassification, ScreenState, is_same_dialog

_WORKING_INSPECTION_SECONDS = 0.5
_FRAME_GAP_SECONDS = 0.15
"""A longer silence means that an animation has stopped."""
_FINAL_SETTLE_RATIO = 0.25


@dataclass(frozen=True, slots=True)
class TurnRules:
    """Timing thresholds for detecting the end of a turn.

    Attributes:
        settle: Quiet time before a ready screen ends the turn. Working programs were measured pausing up to 0.4 s.
        dialog_delay: How long a dialog must be visible before it is reported.
        repeat: How long an answered dialog must remain before it is reported again.
        unseen: Quiet time before ending a turn that showed neither work nor a reply.
        unknown: Quiet time before asking the user about an unrecognised screen. None suits silent programs.
        still: Quiet time before asking about a frozen busy indicator, which may be quoted text. None disables it.
    """

    settle: timedelta = timedelta(milliseconds=800)
    dialog_delay: timedelta = timedelta(milliseconds=500)
    repeat: timedelta = timedelta(seconds=5)
    unseen: timedelta = timedelta(seconds=10)
    unknown: timedelta | None = timedelta(seconds=20)
    still: timedelta | None = None


@dataclass(frozen=True, slots=True)
class TurnState:
    """State of a turn since it was submitted.

    `changed_at` is the monotonic time of the last output or keystroke, in seconds. `answered` is the most recently
    answered dialog.
    """

    changed_at: float
    worked: bool = False
    answered: Dialog | None = None


@dataclass(frozen=True, slots=True)
class TrackedDialog:
    """A visible dialog and its timestamps.

    `since` is when its content last changed, ignoring animation. `shown` is when a dialog with this name appeared.
    """

    dialog: Dialog
    since: float
    shown: float

    def stable_seconds(self, now: float, rules: TurnRules) -> float:
        """Return how long the dialog has been stable.

        One that keeps changing counts as stable after `rules.repeat`.
        """
        shown = now - self.shown
        return max(now - self.since, shown if shown >= rules.repeat.total_seconds() else 0.0)


def track_dialog(before: TrackedDialog | None, dialog: Dialog, *, output_at: float, key_at: float) -> TrackedDialog:
    """Update a dialog's timestamps from the times of the last output and keystroke. A keystroke resets both."""
    last = max(output_at, key_at)
    if before is None or before.dialog.name != dialog.name:
        return TrackedDialog(dialog, last, last)
    is_same = is_same_dialog(before.dialog, dialog)
    return TrackedDialog(dialog, max(before.since, key_at) if is_same else last, max(before.shown, key_at))


@dataclass(frozen=True, slots=True)
class TurnInProgress:
    """The turn is still in progress. Check again within `seconds`."""

    seconds: float


@dataclass(frozen=True, slots=True)
class TurnFinished:
    """The turn has finished and the program is ready for input."""


@dataclass(frozen=True, slots=True)
class NeedsAnswer:
    """The program needs an answer or is blocked. `dialog` is None if the screen is unrecognised."""

    dialog: Dialog | None


@dataclass(frozen=True, slots=True)
class NoActivity:
    """The program is ready and quiet, but showed neither work nor a reply."""


TurnStatus = TurnInProgress | TurnFinished | NeedsAnswer | NoActivity


def record_output(turn: TurnState, now: float) -> TurnState:
    """Record that the program produced output."""
    return replace(turn, changed_at=max(turn.changed_at, now))


def record_keystroke(turn: TurnState, now: float) -> TurnState:
    """Record a keystroke, which restarts the quiet period."""
    return replace(turn, changed_at=max(turn.changed_at, now))


def record_answer(turn: TurnState, dialog: Dialog | None, now: float) -> TurnState:
    """Record that an answer to the dialog was typed."""
    return replace(record_keystroke(turn, now), answered=dialog)


def needs_inspection(*, since_working: float, quiet: float) -> bool:
    """Return whether to classify the screen again. Doing so for each frame of a spinner would cost more than the agent.

    A dialog or the end of a turn stays on the screen, so skipping frames can only delay its detection.

    Args:
        since_working: Seconds since an inspection last found the program working.
        quiet: Seconds since the last terminal output or keystroke.
    """
    return since_working >= _WORKING_INSPECTION_SECONDS or quiet >= _FRAME_GAP_SECONDS


def evaluate_turn(
    turn: TurnState,
    reading: ScreenClassification,
    *,
    answered: bool,
    now: float,
    rules: TurnRules,
    stable_seconds: float = 0.0,
) -> tuple[TurnState, TurnStatus]:
    """Return the turn's new state and status for the current screen.

    `answered` means that a new reply has appeared since the submit. `stable_seconds` is the number of seconds that the
    dialog has been unchanged apart from animation.
    """
    quiet = now - turn.changed_at
    match reading.condition:
        case ScreenState.WORKING:
            return replace(turn, worked=True, answered=None), _evaluate_working(reading, quiet=quiet, rules=rules)
        case ScreenState.ASKING | ScreenState.BLOCKED:
            assert reading.dialog is not None  # these states imply a dialog
            repeated = turn.answered is not None and is_same_dialog(turn.answered, reading.dialog)
            remaining = (rules.repeat if repeated else rules.dialog_delay).total_seconds() - max(quiet, stable_seconds)
            return turn, TurnInProgress(remaining) if remaining > 0 else NeedsAnswer(reading.dialog)
        case ScreenState.READY:
            return turn, _evaluate_ready(turn, reading, answered=answered, quiet=quiet, rules=rules)
        case ScreenState.UNRECOGNISED:
            if rules.unknown is None:
                return turn, TurnInProgress(rules.settle.total_seconds())
            remaining = rules.unknown.total_seconds() - quiet
            return turn, TurnInProgress(remaining) if remaining > 0 else NeedsAnswer(None)
    assert_never(reading.condition)


def is_logged_turn_over(
    state: ScreenState, *, ended: bool, log_quiet: float, quiet: float, rules: TurnRules, final: bool = False
) -> bool:
    """Return whether the turn of a program with a readable log is over.

    A logged end needs an idle screen too, because the program may retry or take a queued message. If the log and the
    screen disagree, the turn ends once both have been silent for `rules.unseen`.

    Args:
        ended: Whether the log's latest event ends the turn.
        log_quiet: Seconds since that event.
        quiet: Seconds since the last terminal output or keystroke.
        final: Whether the program has confirmed the end and has no queued input, which shortens the wait.
    """
    silent, unseen = min(quiet, log_quiet), rules.unseen.total_seconds()
    if state is ScreenState.READY and ended:
        return silent >= rules.settle.total_seconds() * (_FINAL_SETTLE_RATIO if final else 1) or log_quiet >= unseen
    return silent >= unseen and (state is ScreenState.READY or (state is ScreenState.WORKING and ended))


def _evaluate_working(reading: ScreenClassification, *, quiet: float, rules: TurnRules) -> TurnStatus:
    is_still = rules.still is not None and reading.composer is not None and quiet >= rules.still.total_seconds()
    return NeedsAnswer(None) if is_still else TurnInProgress(rules.settle.total_seconds())


def _evaluate_ready(
    turn: TurnState, reading: ScreenClassification, *, answered: bool, quiet: float, rules: TurnRules
) -> TurnStatus:
    # Text that stays in the composer is a hint or an abandoned draft. It only delays the end.
    has_draft = reading.composer is not None and reading.composer.draft
    remaining = (rules.unseen if has_draft else rules.settle).total_seconds() - quiet
    if remaining > 0 or reading.composer is None:
        return TurnInProgress(max(remaining, 0.05))
    if turn.worked or answered:
        return TurnFinished()
    return NoActivity() if quiet >= rules.unseen.total_seconds() else TurnInProgress(0.05)
