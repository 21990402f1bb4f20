"""Signal escalation for stopping a turn: the interrupt key, SIGINT, SIGTERM, then SIGKILL of the process tree.

An agent that obeys the key gets no signal, so it can stay warm.
"""

from datetime import timedelta
from enum import IntEnum


class EscalationStep(IntEnum):
    """Escalation steps in the order they are tried."""

    NONE = 0
    KEY = 1
    INTERRUPT = 2
    TERMINATE = 3
    KILL = 4


def select_escalation_step(
    elapsed: timedelta, *, key: timedelta, interrupt: timedelta, terminate: timedelta
) -> EscalationStep:
    """Return the step that is due `elapsed` after the cancel, given each step's grace period."""
    if elapsed < key:
        return EscalationStep.KEY
    if elapsed < key + interrupt:
        return EscalationStep.INTERRUPT
    if elapsed < key + interrupt + terminate:
        return EscalationStep.TERMINATE
    return EscalationStep.KILL
