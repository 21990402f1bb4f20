"""Text that was sent into a model's turn while it worked."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from oah.core.model.ids import RunId


class SteeringState(StrEnum):
    """Whether the model has had the text. A program may accept it long before that."""

    PENDING = "pending"
    READ = "read"
    NOT_DELIVERED = "not_delivered"
    UNKNOWN = "unknown"
    """The worker that had the text was lost, and no attempt has followed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Steering:
    """One text. `run_id` is the run to which it was sent, although the run that interrupts that one may deliver it."""

    id: str
    run_id: RunId
    text: str
    by: str
    at: datetime
    message_id: str | None = None
    state: SteeringState = SteeringState.PENDING


@dataclass(frozen=True, slots=True, kw_only=True)
class LoggedInputs:
    """The prompts and steering texts in a program's transcript. The model gets them with each further request.

    Attributes:
        run_id: The run of the latest turn.
        latest: That turn's inputs, beginning with its prompt.
        earlier: The inputs before that turn.
    """

    run_id: str = ""
    latest: Sequence[str] = ()
    earlier: Sequence[str] = ()
