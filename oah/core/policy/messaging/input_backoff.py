"""Adapt the delay between inputs sent to an agent.

Three consecutive confirmations halve the delay. A failure sets it according to the number of consecutive failures. An
unverified input only resets the confirmation count.
"""

from dataclasses import dataclass, replace
from datetime import timedelta

from oah.core.model.messaging.delivery import InjectionOutcome

MIN_INPUT_DELAY = timedelta(milliseconds=100)
FAILURE_DELAYS = tuple(timedelta(milliseconds=each) for each in (100, 200, 500, 1_000, 2_000, 5_000))
"""Delay after each consecutive failure. The last value applies to all further failures."""

CONFIRMATIONS_TO_HALVE = 3
"""Consecutive confirmations needed to halve the delay."""


@dataclass(frozen=True, slots=True)
class InputBackoff:
    """Input backoff state for one agent."""

    delay: timedelta = MIN_INPUT_DELAY
    confirmed: int = 0
    failed: int = 0


def update_backoff(backoff: InputBackoff, outcome: InjectionOutcome) -> InputBackoff:
    """Adjust the delay before the next input, based on whether the agent accepted the last one."""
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
