"""Store interface for worker commands.

Each command is a SQL row delivered once; the broker only prompts the worker to poll. A run command (steer or input)
targets one attempt. Its result is stored with the command and reported as a run event.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Protocol

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId, SessionId, WorkerId
from oah.core.model.runs.hook import OwedHooks


class CommandKind(StrEnum):
    """The action requested of a worker."""

    CORDON = "cordon"
    UNCORDON = "uncordon"
    DRAIN = "drain"
    ROLLOUT = "rollout"
    """Expect a restart by the rollout that has just started."""
    STEER = "steer"
    """Type `data.text` into the run's active turn."""
    INPUT = "input"
    """Send `data.text` to a run that is waiting for input, and resume it."""
    CLOSE = "close"
    """Close the warm agent of session `data.session_id`, which accepts no more runs."""
    LEND = "lend"
    """Free the run's slot while it waits for its children. `data.number` identifies the wait step."""
    FILES = "files"
    """Share a lead's files, or apply the change of its child `data.apply`."""
    WARN = "warn"
    """Add the warning `data.text` to every active run."""
    KILL = "kill"
    """Kill a stopping run's agent if it is still alive `data.after_ms` after the worker learned of the stop."""


PERSISTENT_CORDON_KEY = "kept"
"""Key in a cordon command's data that marks the cordon as persistent across worker restarts."""


@dataclass(frozen=True, slots=True)
class WorkerCommand:
    """A pending row of `worker_commands`."""

    id: int
    worker_id: WorkerId
    kind: CommandKind
    by: str
    run_id: RunId | None = None
    attempt: int = 0
    data: Mapping[str, Any] = field(default_factory=dict)


class InputDelivery(StrEnum):
    """Result of sending text to an active run."""

    DELIVERED = "delivered"
    """The text appeared on the agent's terminal."""
    UNVERIFIED = "unverified"
    """The text was typed, but it is unknown whether the agent read it."""
    UNSUPPORTED = "unsupported"
    """The agent does not accept input during a turn. Nothing was typed."""
    MISSED = "missed"
    """The run had ended or was about to end. Nothing was typed."""


@dataclass(frozen=True, slots=True)
class RunCommandStatus:
    """Status of a run command. `answer` is None until the worker reports a result."""

    command_id: int
    run_id: RunId
    taken: bool
    answer: InputDelivery | None


class CommandStore(Protocol):
    """Creates, delivers and completes worker commands."""

    def send_worker_command(
        self, worker_id: WorkerId, kind: CommandKind, *, by: str, data: Mapping[str, Any] | None = None
    ) -> None:
        """Queue a worker command and write an audit entry. See `oah.core.model.fleet.drain` for a drain's `data`."""
        ...

    def send_run_command(
        self,
        worker_id: WorkerId,
        kind: CommandKind,
        run_id: RunId,
        attempt: int,
        *,
        by: str,
        data: Mapping[str, Any],
    ) -> int:
        """Queue a command for one attempt of a run, and return the command ID."""
        ...

    def send_session_command(self, session_id: SessionId, kind: CommandKind, *, by: str) -> WorkerId | None:
        """Queue a command for the session's owner. Return that worker, or None if there is no owner."""
        ...

    def take_commands(self, worker_id: WorkerId) -> list[WorkerCommand]:
        """Take the worker's pending commands, oldest first. Each is returned only once."""
        ...

    def take_owed_hooks(self, lanes: Sequence[Lane], *, limit: int) -> list[OwedHooks]:
        """Take the hooks of the lanes' runs that have ended in their sleep. Each is returned only once."""
        ...

    def complete_command(self, command_id: int, delivery: InputDelivery) -> int:
        """Record a command's result and emit `run.steered`.

        Returns the event number, or 0 if a result was already recorded. Raises NotFound.
        """
        ...

    def get_command_status(self, request_id: RunId) -> RunCommandStatus | None:
        """Look up the command created by a steer, using the run ID allocated for that request."""
        ...

    def withdraw_command(self, command_id: int) -> bool:
        """Withdraw a pending command. Return False if a worker has already taken it."""
        ...
