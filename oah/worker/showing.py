"""Shows a live terminal over a wire, and takes a writer's keys. Each conversation is its own thread's business.

A viewer has one number, the offset up to which it was sent everything. When what comes next is no longer kept it is
told how much it has missed and is given a snapshot: at most five a second, however much the program writes.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from oah.core.dialogue.frames import LONGEST_INPUT, PIECE, Frame, Note, Output, decoded, encoded, size_of
from oah.core.model.ids import SessionId
from oah.errors import AgentError
from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.ports.viewing import LiveTerminal, LiveTerminals
from oah.ports.wire import EndpointConnection
from oah.worker.writers import WriteLease, WriteLeases

POLL_INTERVAL = timedelta(seconds=0.25)
"""How often a quiet terminal's viewer is asked whether it wants something."""
NO_WAIT = timedelta(0)
SNAPSHOT_INTERVAL_SECONDS = 0.2
"""Seconds between two snapshots for one viewer."""
INPUT_TIMEOUT = timedelta(seconds=30)
"""How long a person's keys wait for a text that is being given to the program."""


class TerminalStream:
    """One viewer of one terminal. ``run`` until the agent is gone (a note says so), or the viewer is (Hangup)."""

    def __init__(
        self,
        connection: EndpointConnection,
        live: LiveTerminal,
        *,
        writers: WriteLeases,
        clock: Clock,
        telemetry: Telemetry,
    ) -> None:
        self._connection = connection
        self._live = live
        self._writers = writers
        self._clock = clock
        self._telemetry = telemetry
        self._offset: int | None = None
        self._terminal_version = self._writer_version = 0
        self._snapshot_at = float("-inf")
        self._sent_notes: dict[str, Note] = {}

    def run(self) -> None:
        """Raises Hangup."""
        while True:
            state = self._live.state()
            self._send_state_changes(state.version)
            if self._wants_snapshot():
                self._offset = None
            data = None if self._offset is None else self._live.read(self._offset, PIECE)
            if data is None:
                self._send_snapshot()
            elif data:
                assert self._offset is not None
                self._send(Output(self._offset, data))
                self._offset += len(data)
            elif state.ended:
                self._send(Note("end", {"reason": "agent_ended"}))
                return
            else:
                assert self._offset is not None
                self._live.wait(self._offset, state.version, POLL_INTERVAL)

    def _send_snapshot(self) -> None:
        left = self._snapshot_at + SNAPSHOT_INTERVAL_SECONDS - self._clock.monotonic()
        if left > 0:
            threading.Event().wait(left)
        snapshot = self._live.snapshot()
        if self._offset is not None and snapshot.offset > self._offset:
            missed = snapshot.offset - self._offset
            self._telemetry.count("oah_terminal_skipped_bytes_total", missed)
            self._send(Note("skipped", {"bytes": missed}))
        self._send(snapshot)
        self._offset, self._snapshot_at = snapshot.offset, self._clock.monotonic()

    def _wants_snapshot(self) -> bool:
        received = self._connection.receive(NO_WAIT)
        frame = decoded(received) if isinstance(received, str) else None
        return isinstance(frame, Note) and frame.type == "snapshot"

    def _send_state_changes(self, version: int) -> None:
        """What has changed of size, run and writer since it was told."""
        writers = self._writers.version
        if (self._terminal_version, self._writer_version) == (version, writers):
            return
        self._terminal_version, self._writer_version = version, writers
        state = self._live.state()
        bound: dict[str, Any] = {"run_id": state.run_id, "attempt": state.attempt, "offset": state.since}
        for kind, data in (
            ("size", {"rows": state.rows, "cols": state.columns}),
            ("bound", bound),
            ("writer", {"by": self._writers.get_holder(self._live.session_id)}),
        ):
            note = Note(kind, data)
            if self._sent_notes.get(kind) != note:
                self._sent_notes[kind] = note
                self._send(note)

    def _send(self, frame: Frame) -> None:
        self._connection.send(encoded(frame))


class KeyboardStream:
    """A writer's keys, for as long as it has the lease. Follows the session from agent to agent."""

    def __init__(
        self, connection: EndpointConnection, session_id: SessionId, writer: WriteLease, terminals: LiveTerminals
    ) -> None:
        self._connection = connection
        self._session_id = session_id
        self._writer = writer
        self._terminals = terminals

    def run(self) -> None:
        """Until somebody takes over (a note says who), or the writer is gone (Hangup)."""
        self._send_note("granted", by=self._writer.by, before=self._writer.before)
        while not self._writer.lost.is_set():
            received = self._connection.receive(POLL_INTERVAL)
            if isinstance(received, bytes) and not self._writer.lost.is_set():
                self._type(received[:LONGEST_INPUT])
            elif isinstance(received, str):
                self._resize(received)
        self._send_note("taken_over", by=self._writer.taken_by[0])

    def _type(self, keys: bytes) -> None:
        self._on_terminal(lambda live: live.send_keys(keys, INPUT_TIMEOUT))

    def _resize(self, said: str) -> None:
        frame = decoded(said)
        if not isinstance(frame, Note) or frame.type != "resize":
            return
        size = size_of(frame.data)
        if size is None:
            self._send_note(
                "refused", code="invalid_size", message="a terminal has 2 to 500 rows and 10 to 1000 columns"
            )
            return
        self._on_terminal(lambda live: live.resize(rows=size[0], columns=size[1]))

    def _on_terminal(self, operation: Callable[[LiveTerminal], None]) -> None:
        live = self._terminals.find(self._session_id)
        if live is None:
            self._send_note("refused", code="no_terminal", message="the session has no agent at the moment")
            return
        try:
            operation(live)
        except AgentError as error:
            self._send_note("refused", code=error.code, message=error.message)

    def _send_note(self, kind: str, **data: str | None) -> None:
        self._connection.send(encoded(Note(kind, data)))
