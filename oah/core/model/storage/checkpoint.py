"""Checkpoints, which are snapshots of a turn in progress, and the attempts that continue from them."""

from dataclasses import dataclass
from datetime import datetime

from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage

CONTINUED_STEP = "run.continued"
"""Name of the system step that records a `Continuation`."""
ASLEEP_KEY = "asleep"
"""Key in a question step's data once its run has fallen asleep. The value is the call's digest, or empty if unknown."""
HOOKS_KEY = "has_hooks"
"""Key beside `ASLEEP_KEY` that says whether the run has hooks. Release 0.4.0 did not record it."""
CHECKPOINT_KEY = "checkpoint"
"""Key beside `ASLEEP_KEY` for the checkpoint taken after the agent was stopped, or an empty text if there is none.

Releases up to 0.5.0 did not record it.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnPosition:
    """How much of a turn a checkpoint holds.

    Attributes:
        turn: Identifies the execution of the run's input. See `oah.core.policy.runs.continuation.turn_key`.
        attempt: The attempt that `at` refers to.
        at: The checkpoint has the result of every call that this attempt ended by this time, on the database's clock.
        cwd: The working directory of that attempt.
        place: The storage ID of that attempt's disk, whose own copy may be newer.
    """

    turn: str
    attempt: int
    at: datetime
    cwd: str
    place: str


@dataclass(frozen=True, slots=True)
class OpenTurn:
    """An interrupted turn in a resumed conversation. `attempt` is the last one in which the model responded."""

    turn: str
    attempt: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnProgress:
    """Whether the model has responded to a turn's input, and the usage that the program has logged for the turn."""

    answered: bool = False
    usage: Usage = UNKNOWN_USAGE


@dataclass(frozen=True, slots=True, kw_only=True)
class Continuation:
    """Where an attempt took up an interrupted turn.

    Attributes:
        attempt: The earlier attempt whose conversation it continued.
        checkpoint_at: The time up to which the restored checkpoint is complete. None if the files were still on disk.
        unknown_steps: Numbers of the tool steps whose results the conversation may lack.
    """

    attempt: int
    checkpoint_at: datetime | None = None
    unknown_steps: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Approval:
    """A person's permission for one call, given while its run slept. `call` is that call's digest."""

    call: str
    choice: str
