"""Options for draining a worker, which stops accepting runs and finishes its active ones."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any


class AtDeadline(StrEnum):
    """The action taken on runs that are still active at the drain deadline."""

    WAIT = "wait"
    """Report the missed deadline and let the runs finish."""
    REQUEUE = "requeue"
    """Stop the agents and return the runs to the head of their queues, without counting against their limits.

    A run that waits for a user follows the recovery policy instead if its strategy is `fail` or its question was
    answered at the terminal. An explicit request requeues those runs too.
    """
    FAIL = "fail"
    """Stop the agents and fail the runs with `worker_drained`."""


@dataclass(frozen=True, slots=True)
class DrainOptions:
    """Options of a drain request. Fields left as None use the worker's settings.

    With `stay`, the drained worker remains idle until it is stopped or uncordoned.
    """

    deadline: timedelta | None = None
    then: AtDeadline | None = None
    stay: bool = False

    def to_payload(self) -> dict[str, Any]:
        """Serialize the options as a command payload."""
        payload: dict[str, Any] = {}
        if self.deadline is not None:
            payload["deadline_ms"] = round(self.deadline.total_seconds() * 1000)
        if self.then is not None:
            payload["then"] = self.then.value
        return {**payload, "stay": True} if self.stay else payload


@dataclass(frozen=True, slots=True)
class DrainPlan:
    """The deadline and the action of a drain that is in effect, with the worker's settings filled in."""

    deadline: datetime
    then: AtDeadline


def parse_drain_options(data: Mapping[str, Any]) -> DrainOptions:
    """Parse a drain command's payload, ignoring unknown values."""
    deadline, then = data.get("deadline_ms"), data.get("then")
    return DrainOptions(
        deadline=timedelta(milliseconds=deadline) if isinstance(deadline, int | float) else None,
        then=AtDeadline(then) if then in set(AtDeadline) else None,
        stay=data.get("stay") is True,
    )
