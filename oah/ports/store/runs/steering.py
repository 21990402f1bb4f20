"""Store interface for the text that is sent into a model's turn."""

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from oah.core.model.ids import RunId
from oah.core.model.runs.steering import Steering
from oah.ports.store.types import RunFence


class SteeringStore(Protocol):
    """Keeps each text until the model has had it, and afterwards as a part of the conversation."""

    def record_steering(self, fence: RunFence, command_id: int, text: str) -> Steering | None:
        """Store a steer command's text before it is sent. Return None if the attempt is over or must stop.

        `complete_command` deletes the text again if nothing was sent.
        """
        ...

    def take_steering(self, fence: RunFence) -> list[Steering]:
        """Give an attempt the texts of its run's earlier attempts and of the runs that it interrupted, oldest first.

        A text that came from a message is left out if the message was meanwhile delivered, withdrawn or given up.
        """
        ...

    def mark_steering_read(self, ids: Collection[str]) -> None:
        """Record that the model has had these texts."""
        ...

    def list_steering(self, run_ids: Collection[RunId]) -> Mapping[RunId, Sequence[Steering]]:
        """Return the texts that were sent to each run, oldest first."""
        ...
