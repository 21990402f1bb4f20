"""Stream terminal output and keyboard input over WebSockets, with one thread per connection.

Each viewer has an output offset. A viewer that falls behind the buffer receives the number of skipped bytes and a
snapshot, at most five times a second.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from oah.core.dialogue.frames import LONGEST_INPUT, PIECE, Frame, Note, Output, decoded, encoded, size_of
from oah.core.model.ids import SessionId
from oah.errors import AgentError
from oah.ports.attach import LiveTerminal, LiveTerminals
from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.ports.worker_server import EndpointConnection
from oah.worker.attach.write_lease import WriteLease, WriteLeases

POLL_INTERVAL = timedelta(seconds=0.25)
"""Interval between checks of an idle connection."""
NO_WAIT = timedelta(0)
SNAPSHOT_INTERVAL_SECONDS = 0.2
"""Minimum seconds between snapshots for one viewer."""
INPUT_TIMEOUT = timedelta(seconds=30)
"""How long keyboard input may wait while OAH is sending text to the agent."""


class TerminalStream:
    """Streams one terminal to one viewer."""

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
        """Stream until the agent exits, then send an `end` note. Raises if the viewer disconnects."""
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
        """Send any changes to the terminal size, current run or writer."""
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


@dataclass(frozen=True, slots=True)
class KeyboardStream:
    """Forwards a writer's input while it holds the write lease, even if the session's agent is replaced."""

    connection: EndpointConnection
    session_id: SessionId
    writer: WriteLease
    terminals: LiveTerminals

    def run(self) -> None:
        """Forward input until another writer takes over, then send a note. Raises if the writer disconnects."""
        self._send_note("granted", by=self.writer.by, before=self.writer.before)
        while not self.writer.lost.is_set():
            received = self.connection.receive(POLL_INTERVAL)
            if isinstance(received, bytes) and not self.writer.lost.is_set():
                self._type(received[:LONGEST_INPUT])
            elif isinstance(received, str):
                self._resize(received)
        self._send_note("taken_over", by=self.writer.taken_by[0])

    def _type(self, keys: bytes) -> None:
        self._on_terminal(lambda live: live.send_keys(keys, INPUT_TIMEOUT))

    def _resize(self, payload: str) -> None:
        frame = decoded(payload)
        if not isinstance(frame, Note) or frame.type != "resize":
            return
        size = size_of(frame.data)
        if size is None:
            self._send_note(
                "refused", code="invalid_size", message="the terminal size must be 2 to 500 rows and 10 to 1000 columns"
            )
            return
        self._on_terminal(lambda live: live.resize(rows=size[0], columns=size[1]))

    def _on_terminal(self, operation: Callable[[LiveTerminal], None]) -> None:
        live = self.terminals.find(self.session_id)
        if live is None:
            self._send_note("refused", code="no_terminal", message="the session has no agent at the moment")
            return
        try:
            operation(live)
        except AgentError as error:
            self._send_note("refused", code=error.code, message=error.message)

    def _send_note(self, kind: str, **data: str | None) -> None:
        self.connection.send(encoded(Note(kind, data)))
