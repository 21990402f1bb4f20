"""How long to wait before the next text goes to one agent: slower after failures, faster after confirmations.

Confirmed three times in a row halves the delay; a failure ends the streak and sets the delay by how many there were in
a row; an unverified delivery only ends the streak: it says nothing about the speed.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta

from oah.core.model.delivery import InjectionOutcome

MIN_INPUT_DELAY = timedelta(milliseconds=100)
FAILURE_DELAYS = tuple(timedelta(milliseconds=each) for each in (100, 200, 500, 1_000, 2_000, 5_000))
"""Delay after the first, second, … failure in a row; the last for all further ones."""

CONFIRMATIONS_TO_HALVE = 3
"""Confirmations in a row that halve the delay."""


@dataclass(frozen=True, slots=True)
class InputBackoff:
    """The state of one agent."""

    delay: timedelta = MIN_INPUT_DELAY
    confirmed: int = 0
    failed: int = 0


def update_backoff(backoff: InputBackoff, outcome: InjectionOutcome) -> InputBackoff:
    """The state after one more delivery."""
    match outcome:
        case InjectionOutcome.CONFIRMED:
            confirmed = backoff.confirmed + 1
            delay = (
                max(backoff.delay / 2, MIN_INPUT_DELAY) if confirmed % CONFIRMATIONS_TO_HALVE == 0 else backoff.delay
            )
            return InputBackoff(delay, confirmed, 0)
        case InjectionOutcome.FAILED:
            failed = backoff.failed + 1
            return InputBackoff(FAILURE_DELAYS[min(failed, len(FAILURE_DELAYS)) - 1], 0, failed)
        case InjectionOutcome.UNVERIFIED:
            return replace(backoff, confirmed=0)
