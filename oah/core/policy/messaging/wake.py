"""Decide whether to create a wake run that delivers a session's pending messages.

A wake checks the mailbox once more before it ends, so a burst of messages needs only one. No wake is needed if another
run is about to start, because it delivers messages before its own prompt.
"""

from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum

from oah.core.model.messaging.message import WakeMode

SESSION_CLOSED = "session_closed"
UNRECOVERABLE = "session_unrecoverable"
"""The agent has exited and its conversation cannot be resumed."""


@dataclass(frozen=True, slots=True)
class WakeRules:
    """Wake limits.

    `pause` is the minimum interval between agent starts. Wakes are disabled after `failures` consecutive failures.
    """

    pause: timedelta = timedelta(seconds=5)
    failures: int = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class WakeView:
    """State of a session, read under its row lock."""

    waiting: int
    """Number of messages that are queued, due and not being delivered."""
    mode: WakeMode = WakeMode.LAZY
    is_open: bool = True
    in_progress: bool = False
    """Whether a wake is queued or running and has not made its final mailbox check."""
    run_next: bool = False
    """Whether a queued run is eligible to start."""
    alive: bool = False
    """Whether a worker has a running or warm agent for the session."""
    had_turns: bool = False
    """Whether the session has conversation history."""
    resumable: bool = False
    """Whether a new agent process can resume the conversation."""
    stopped: str | None = None
    repeated: bool = False
    """Whether this check is for messages left by an earlier wake, rather than for a new message."""
    pause_left: timedelta = timedelta(0)


class WakeSkipReason(StrEnum):
    """Reasons for not creating a wake."""

    NOTHING_WAITS = "nothing_waits"
    UNDER_WAY = "under_way"
    """The wake in progress will deliver the messages."""
    RUN_NEXT = "run_next"
    """The next run will deliver the messages before its prompt."""
    LAZY = "lazy"
    """The messages wait until the agent is started for another reason."""
    STOPPED = "stopped"
    """Too many starts failed; ``oah session wake`` tries again."""


@dataclass(frozen=True, slots=True)
class Wake:
    """Create a wake that starts after the given delay."""

    after: timedelta = timedelta(0)


@dataclass(frozen=True, slots=True)
class SkipWake:
    """Do not create a wake."""

    reason: WakeSkipReason


@dataclass(frozen=True, slots=True)
class Undeliverable:
    """The messages can never be delivered and must be marked dead."""

    code: str


Decision = Wake | SkipWake | Undeliverable


def decide(view: WakeView) -> Decision:
    """Decide how to handle a session's pending messages."""
    if view.waiting <= 0:
        return SkipWake(WakeSkipReason.NOTHING_WAITS)
    if not view.is_open:
        return Undeliverable(SESSION_CLOSED)
    if view.had_turns and not view.alive and not view.resumable:
        return Undeliverable(UNRECOVERABLE)
    if view.in_progress:
        return SkipWake(WakeSkipReason.UNDER_WAY)
    if view.run_next:
        return SkipWake(WakeSkipReason.RUN_NEXT)
    if view.alive:
        # Deliver new messages immediately. Delay repeat wakes, since a user may occupy the terminal indefinitely.
        return Wake(max(view.pause_left, timedelta(0)) if view.repeated else timedelta(0))
    if view.mode is WakeMode.LAZY:
        return SkipWake(WakeSkipReason.LAZY)
    return SkipWake(WakeSkipReason.STOPPED) if view.stopped else Wake(max(view.pause_left, timedelta(0)))


def should_disable_wakes(failures: int, rules: WakeRules) -> bool:
    """Return whether this many consecutive failures should disable wakes."""
    return failures >= rules.failures
