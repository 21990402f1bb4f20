"""Share one worker connection between all viewers of a terminal.

Each fanout holds a snapshot and a buffer of recent output, and each viewer tracks its own offset. Slow viewers never
block the fanout: one that falls too far behind restarts from a snapshot. All of this runs in the event loop and needs
no locks.
"""

import asyncio
import logging

from starlette.concurrency import run_in_threadpool

from oah.api.context import ApiContext
from oah.core.dialogue.frames import Frame, Note, Output, Snapshot
from oah.core.dialogue.terminal.ring_buffer import RingBuffer
from oah.core.model.ids import SessionId
from oah.errors import NotFound, Unavailable
from oah.ports.attach import WorkerConnection
from oah.services.runs.attach import locate_terminal

log = logging.getLogger(__name__)

RECONNECT_SECONDS = 0.5
"""Interval between connection attempts while a session has no terminal."""
RETAINED_NOTE_TYPES = ("size", "bound", "writer")


class TerminalFanout:
    """Buffered terminal output of one session, kept while the session has viewers."""

    def __init__(self, context: ApiContext, session_id: SessionId) -> None:
        self._context = context
        self.session_id = session_id
        self.viewers: set[asyncio.Event] = set()
        self.buffer = RingBuffer()
        self.snapshot: Snapshot | None = None
        self.notes: dict[str, Note] = {}
        """The latest note of each type that describes the terminal's state."""
        self.generation = 0
        """Incremented for each terminal connection. Offsets are only comparable within a generation."""
        self.connected = False
        self._connection: WorkerConnection | None = None
        self._snapshot_requested = False
        self.task: asyncio.Task[None] | None = None

    @property
    def bound(self) -> tuple[str | None, int]:
        """The run ID and attempt that the terminal is bound to."""
        note = self.notes.get("bound")
        return (None, 0) if note is None else (note.data.get("run_id"), int(note.data.get("attempt") or 0))

    @property
    def bound_since(self) -> int:
        """The output offset at which the current binding began."""
        note = self.notes.get("bound")
        return 0 if note is None else int(note.data.get("offset") or 0)

    def wake(self) -> None:
        """Wake every viewer."""
        for viewer in self.viewers:
            viewer.set()

    async def request_snapshot(self) -> None:
        """Request a snapshot unless a request is already pending."""
        connection = self._connection
        if connection is None or self._snapshot_requested:
            return
        self._snapshot_requested = True
        try:
            await connection.send_note("snapshot", {})
        except Unavailable:
            return  # The connection has closed; the next one starts with a snapshot.

    async def run(self) -> None:
        """Follow the session's terminal, reconnecting until cancelled."""
        while True:
            try:
                endpoint = await run_in_threadpool(
                    locate_terminal, self._context.store.owners, self._context.broker, self.session_id
                )
                if endpoint is not None:
                    async with self._context.lines.open_output(endpoint) as connection:
                        await self._follow(connection)
            except (NotFound, Unavailable) as error:
                log.debug("no terminal of %s: %s", self.session_id, error)
            await asyncio.sleep(RECONNECT_SECONDS)

    async def _follow(self, connection: WorkerConnection) -> None:
        self.generation += 1
        self._connection, self._snapshot_requested = connection, False
        self.buffer, self.snapshot = RingBuffer(), None
        try:
            while (frame := await connection.receive()) is not None:
                if isinstance(frame, Note) and frame.type == "end":
                    return
                self._handle_frame(frame)
        finally:
            self._connection, self.connected, self.snapshot = None, False, None
            self.notes.clear()
            self.wake()

    def _handle_frame(self, frame: Frame) -> None:
        match frame:
            case Snapshot():
                self.snapshot, self.connected, self._snapshot_requested = frame, True, False
                if self.buffer.read(frame.offset, 0) is None:
                    self.buffer.restart(frame.offset)
            case Output():
                self.buffer.write_at(frame.offset, frame.data)
            case Note():
                if frame.type in RETAINED_NOTE_TYPES:
                    self.notes[frame.type] = frame
        self.wake()


class FanoutRegistry:
    """Registry of the process's terminal fanouts. Only `close` is thread-safe."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._fanouts: dict[SessionId, TerminalFanout] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._viewers = {"read": 0, "write": 0}
        self.closing = False
        for kind in self._viewers:
            context.telemetry.gauge("oah_viewers", 0, kind=kind)

    def attach(self, loop: asyncio.AbstractEventLoop) -> None:
        """Set the event loop that fanouts run in."""
        self._loop = loop

    def close(self) -> None:
        """Disconnect all viewers so that they reconnect to another process. Idempotent."""
        self.closing = True
        if self._loop is None:
            return
        try:
            self._loop.call_soon_threadsafe(self._wake_all)
        except RuntimeError:
            return  # The loop is closed, so no fanouts remain.

    def _wake_all(self) -> None:
        for fanout in self._fanouts.values():
            fanout.wake()

    def add_viewer(self, session_id: SessionId) -> tuple[TerminalFanout, asyncio.Event]:
        """Register a viewer and return the session's fanout and a wake-up event. Raises `Unavailable`."""
        if self.closing:
            raise Unavailable("the API process is shutting down", hint="connect again")
        fanout = self._fanouts.get(session_id)
        if fanout is None:
            fanout = self._fanouts[session_id] = TerminalFanout(self._context, session_id)
            fanout.task = asyncio.create_task(fanout.run(), name=f"room {session_id}")
        viewer = asyncio.Event()
        fanout.viewers.add(viewer)
        self.adjust_viewer_count("read", 1)
        return fanout, viewer

    def remove_viewer(self, fanout: TerminalFanout, viewer: asyncio.Event) -> None:
        """Unregister a viewer, and stop the fanout if it was the last one."""
        fanout.viewers.discard(viewer)
        self.adjust_viewer_count("read", -1)
        if not fanout.viewers and self._fanouts.get(fanout.session_id) is fanout:
            del self._fanouts[fanout.session_id]
            if fanout.task is not None:
                fanout.task.cancel()

    def adjust_viewer_count(self, kind: str, change: int) -> None:
        """Adjust the gauge of `read` or `write` viewers."""
        self._viewers[kind] += change
        self._context.telemetry.gauge("oah_viewers", self._viewers[kind], kind=kind)
