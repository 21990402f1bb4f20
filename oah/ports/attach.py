"""Interfaces for attaching to live terminals, which workers serve and API processes proxy.

Each viewer tracks its own read offset, so the terminal never waits for a viewer. Typing requires an exclusive write
lease, which lasts as long as the connection that acquired it.
"""

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from datetime import timedelta
from enum import StrEnum
from typing import Any, Protocol

from oah.core.dialogue.frames import Frame, Snapshot
from oah.core.dialogue.terminal.screen import Screen
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.errors import Unavailable


@dataclass(frozen=True, slots=True, kw_only=True)
class ViewState:
    """Metadata of a live terminal.

    Attributes:
        version: Increases with every change.
        run_id: The current run, or None between runs.
        since: Output offset at which `run_id` last changed.
        ended: The agent has exited and no more output will follow.
    """

    version: int
    rows: int
    columns: int
    run_id: str | None = None
    attempt: int = 0
    since: int = 0
    ended: bool = False


class LiveTerminal(Protocol):
    """Thread-safe view of an agent's terminal. Calls never wait for the slot thread beyond their timeout."""

    @property
    def session_id(self) -> SessionId: ...

    def state(self) -> ViewState: ...

    def read(self, offset: int, limit: int) -> bytes | None:
        """Read output from `offset`. Return b'' if there is none yet, or None if it has left the buffer."""

    def snapshot(self) -> Snapshot:
        """Return bytes that redraw the screen, and the offset from which to continue reading."""

    def screen(self) -> Screen:
        """Return the screen as text."""

    def wait(self, offset: int, version: int, timeout: timedelta) -> None:
        """Block until there is output after `offset`, the state version changes or `timeout` elapses."""

    def send_keys(self, data: bytes, timeout: timedelta) -> None:
        """Write a user's keystrokes without interleaving them with text that OAH is typing.

        Raises AgentError `agent_not_reading`, `agent_gone`, `line_too_long` or `typing_busy`. With `typing_busy`,
        nothing was typed.
        """

    def resize(self, *, rows: int, columns: int) -> None: ...

    def detach_writer(self) -> None:
        """Restore the profile's terminal size, and clear any partial line typed into a line-oriented program."""


class LiveTerminals(Protocol):
    """Registry of a worker's live terminals."""

    def find(self, session_id: SessionId) -> LiveTerminal | None:
        """Return the terminal of the session's running, waiting or warm agent, if any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TerminalLocation:
    """Address and token of the worker endpoint that serves a session's terminal."""

    worker_id: str
    address: str
    token: str = field(repr=False)
    session_id: SessionId


class WorkerConnection(Protocol):
    """A connection to a worker's endpoint."""

    async def receive(self) -> Frame | None:
        """Return the next frame, or None if the connection was closed or lost."""

    async def send_note(self, kind: str, data: Mapping[str, Any]) -> None:
        """Send a JSON frame. Raises Unavailable."""

    async def send_keys(self, data: bytes) -> None:
        """Send typed bytes. Raises Unavailable."""


class WorkerConnector(Protocol):
    """Client that API processes use to reach worker endpoints.

    Connecting raises NotFound `no_terminal`, Conflict `writer_present` or Unavailable `worker_unreachable`.
    """

    def open_output(self, place: TerminalLocation) -> AbstractAsyncContextManager[WorkerConnection]:
        """Open a stream of terminal output."""

    def open_input(
        self, place: TerminalLocation, *, by: str, takeover: bool
    ) -> AbstractAsyncContextManager[WorkerConnection]:
        """Open an input connection, which holds the write lease until it closes."""

    async def fetch_screen(self, place: TerminalLocation) -> Mapping[str, Any]:
        """Fetch the current screen as JSON."""


class WriterEvent(StrEnum):
    """Event types for changes to a terminal's write lease."""

    ATTACHED = "terminal.attached"
    TAKEN_OVER = "terminal.taken_over"
    DETACHED = "terminal.detached"


class TerminalAuditStore(Protocol):
    """Records events and audit entries for terminal write access."""

    def record_writer_event(
        self,
        session_id: SessionId,
        note: WriterEvent,
        *,
        by: str,
        workspace_id: WorkspaceId,
        run_id: RunId | None,
        attempt: int,
        before: str | None = None,
    ) -> int:
        """Write a session event and an audit entry in one transaction.

        `before` is the writer displaced by a takeover. Returns the event number, or 0 if the session no longer exists.
        """
        ...


class NullWorkerConnector:
    """Connector for processes that cannot reach workers."""

    def open_output(self, place: TerminalLocation) -> AbstractAsyncContextManager[WorkerConnection]:
        """Raise Unavailable `worker_unreachable`."""
        raise _unreachable_error()

    def open_input(
        self, place: TerminalLocation, *, by: str, takeover: bool
    ) -> AbstractAsyncContextManager[WorkerConnection]:
        """Raise Unavailable `worker_unreachable`."""
        raise _unreachable_error()

    async def fetch_screen(self, place: TerminalLocation) -> Mapping[str, Any]:
        """Raise Unavailable `worker_unreachable`."""
        raise _unreachable_error()


def _unreachable_error() -> Unavailable:
    return Unavailable("this process is not configured to connect to workers", code="worker_unreachable")
