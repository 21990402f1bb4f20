"""Decide from the screen whether an agent is ready for input."""

from datetime import timedelta
from enum import StrEnum
from typing import assert_never

from oah.core.dialogue.screens.classify import ScreenClassification, ScreenState
from oah.core.dialogue.screens.turn import TurnRules


class InputReadiness(StrEnum):
    """Whether text can be typed now, or the reason that it cannot."""

    FREE = "free"
    TAKEN = "taken"
    """The composer contains another user's draft."""
    ASKS = "asks"
    BLOCKED = "blocked"
    UNKNOWN = "unknown"
    """The screen matches no rule and has been quiet for too long."""
    WAIT = "wait"


def check_input_readiness(
    reading: ScreenClassification, *, quiet: float, settle: timedelta, rules: TurnRules, blind: bool = False
) -> InputReadiness:
    """Classify the agent's readiness after `quiet` seconds without output or keystrokes.

    A ready screen must stay quiet for `settle`, because a starting program draws its composer before it reads input.
    With `blind`, a program without a composer is ready once it is quiet.
    """
    match reading.condition:
        case ScreenState.READY:
            if quiet < settle.total_seconds():
                return InputReadiness.WAIT
            return (
                InputReadiness.TAKEN if reading.composer is not None and reading.composer.draft else InputReadiness.FREE
            )
        case ScreenState.ASKING:
            return InputReadiness.ASKS if quiet >= rules.dialog_delay.total_seconds() else InputReadiness.WAIT
        case ScreenState.BLOCKED:
            return InputReadiness.BLOCKED if quiet >= rules.dialog_delay.total_seconds() else InputReadiness.WAIT
        case ScreenState.WORKING:
            return InputReadiness.WAIT
        case ScreenState.UNRECOGNISED:
            if blind:
                return InputReadiness.FREE if quiet >= rules.settle.total_seconds() else InputReadiness.WAIT
            is_long = rules.unknown is not None and quiet >= rules.unknown.total_seconds()
            return InputReadiness.UNKNOWN if is_long else InputReadiness.WAIT
    assert_never(reading.condition)
