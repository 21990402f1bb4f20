"""Store interface for leads and their children. `lead` is a session's ID, or the actor of an API key."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Protocol

from oah.core.model.ids import RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.run import Run
from oah.core.model.sessions.delegation import Child, SharedFiles
from oah.core.model.sessions.session import Session
from oah.core.policy.delegation.waits import WaitEnd
from oah.ports.store.sessions.children import ParentAttempt
from oah.ports.store.types import RunFence


@dataclass(frozen=True, slots=True)
class Pending:
    """The call has no result yet, and must be repeated. `worker` has new work, and should be notified."""

    worker: WorkerId | None = None


class DelegationStore(Protocol):
    """Keeps each lead's children by name."""

    def add_child(self, lead: str, name: str, session: Session, parent: ParentAttempt | None) -> SessionId:
        """Create a child unless the lead has one with this name, and return the ID of the child with the name.

        If the lead is an API key's client, a closed child gives up its name. Raises Conflict like
        `ChildRunStore.open_child_session`.
        """
        ...

    def list_children(self, workspace_id: WorkspaceId, lead: str, *, name: str | None = None) -> list[Child]:
        """List a lead's children by name. If the lead is an API key's client, its closed children are left out."""
        ...

    def list_names(self, workspace_id: WorkspaceId, lead: str) -> list[str]:
        """List the names of a lead's open children, without loading them."""
        ...

    def has_busy_child(self, workspace_id: WorkspaceId, lead: str, *, suffix: str = "") -> bool:
        """Return whether an open child works, or waits for a message. It loads no child, so a poll can use it.

        Only the children of the `Conversation` with this `suffix` count.
        """
        ...

    def find_task(self, child: SessionId, task: str, parent: RunId | None) -> Run | None:
        """Return the child's latest run with this input and parent."""
        ...

    def take_result(
        self, workspace_id: WorkspaceId, lead: str, *, name: str | None = None, suffix: str = ""
    ) -> str | None:
        """Describe the oldest result of a child that an API key's client has not received, and mark it as reported.

        It comes from the named child, or else from any child of the `Conversation` with this `suffix`.
        """
        ...

    def is_reported(self, run: Run) -> bool:
        """Return whether the lead has been sent the result of a child's run."""
        ...

    def offer_files(self, child: Child, files: SharedFiles) -> None:
        """Let a child's next run start from these files of its lead."""
        ...

    def record_applied(self, child: Child, digest: str | None) -> None:
        """Record the digest of the child's change that the lead's files contain, or None if they contain none."""
        ...

    def list_children_to_close(self, lead: SessionId | None) -> list[SessionId]:
        """List one batch of the children whose lead is closed or deleted. A `lead` of None covers all leads."""
        ...

    def set_closes_with_lead(self, child: SessionId, *, closes: bool) -> None:
        """Set whether `list_children_to_close` includes a child once its lead has closed."""
        ...

    def ask_worker(self, fence: RunFence, call: str, request: Mapping[str, Any]) -> Mapping[str, Any] | Pending:
        """Send the attempt's worker a `FILES` command, once for each call, and return its answer. Raises Conflict."""
        ...

    def answer_request(self, command_id: int, answer: Mapping[str, Any]) -> None:
        """Store the worker's answer to a `FILES` command from `ask_worker`."""
        ...


class MessageWaitStore(Protocol):
    """Lets a lead or a child wait for messages."""

    def poll(
        self, fence: RunFence, call: str, *, after_turn: bool = False, limit: timedelta | None = None
    ) -> WaitEnd | Pending:
        """Begin or continue a run's wait for messages. Return `Pending` until the wait ends.

        The run gives up its slot while it waits, and has a slot again when the wait ends. `call` identifies the wait,
        so a repeated call gets the same messages. `limit` is the longest wait, counted from the call's first poll.
        `after_turn` means that the agent's turn has ended, in which case a child does not wait.

        Raises Conflict `attempt_over`.
        """
        ...

    def list_unexplained(self, lead: SessionId) -> dict[str, Run]:
        """Return each child's first queued run by the child's name, unless `report_hold` has been called for it."""
        ...

    def report_hold(self, fence: RunFence, run_id: RunId, description: str) -> None:
        """Queue a notice for the lead about a child's run, once. Raises Conflict `attempt_over`."""
        ...

    def has_loop(self, lead: Session, run_id: RunId) -> bool:
        """Return whether an agent has reached its limit of messages during this run of the lead."""
        ...
