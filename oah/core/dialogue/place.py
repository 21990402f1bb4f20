"""Whether a text can be given now: is the composer there, empty, and the program willing?"""

from __future__ import annotations

from datetime import timedelta
from enum import StrEnum
from typing import assert_never

from oah.core.dialogue.reading import ScreenClassification, ScreenState
from oah.core.dialogue.turn import TurnRules


class InputReadiness(StrEnum):
    """What the screen says to somebody who wants to type."""

    FREE = "free"
    TAKEN = "taken"
    """Somebody else's half-typed line stands in the composer."""
    ASKS = "asks"
    BLOCKED = "blocked"
    UNKNOWN = "unknown"
    """Quiet for long, and no rule knows what it shows."""
    WAIT = "wait"


def check_input_readiness(
    reading: ScreenClassification, *, quiet: float, settle: timedelta, rules: TurnRules, blind: bool = False
) -> InputReadiness:
    """The judgement. `quiet`: seconds since the last output or key. `settle`: how long a place must have been free (a
    program that starts shows its composer before it listens). `blind`: a program that shows none is free when it is
    quiet."""
    match reading.condition:
        case ScreenState.READY:
            if quiet < settle.total_seconds():
                return InputReadiness.WAIT
            return (
                InputReadiness.TAKEN if reading.composer is not None and reading.composer.draft else InputReadiness.FREE
            )
        case ScreenState.ASKING:
            return InputReadiness.ASKS if quiet >= rules.asked.total_seconds() else InputReadiness.WAIT
        case ScreenState.BLOCKED:
            return InputReadiness.BLOCKED if quiet >= rules.asked.total_seconds() else InputReadiness.WAIT
        case ScreenState.WORKING:
            return InputReadiness.WAIT
        case ScreenState.UNRECOGNISED:
            if blind:
                return InputReadiness.FREE if quiet >= rules.settle.total_seconds() else InputReadiness.WAIT
            is_long = rules.unknown is not None and quiet >= rules.unknown.total_seconds()
            return InputReadiness.UNKNOWN if is_long else InputReadiness.WAIT
    assert_never(reading.condition)
