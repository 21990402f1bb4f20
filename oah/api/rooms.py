"""One connection to a worker for each terminal that somebody watches, whatever the number of viewers.

A room holds the terminal's last bytes and one snapshot; a viewer is a number, the offset up to which it was sent
everything. Nobody waits for anybody: the room reads on while a viewer is slow, and a viewer that has fallen too far
behind starts again from a snapshot. Everything happens in the event loop, so nothing here needs a lock.
"""

from __future__ import annotations

import asyncio
import logging

from starlette.concurrency import run_in_threadpool

from oah.api.context import ApiContext
from oah.core.dialogue.frames import Frame, Note, Output, Snapshot
from oah.core.dialogue.tape import RingBuffer
from oah.core.model.ids import SessionId
from oah.errors import NotFound, Unavailable
from oah.ports.viewing import WorkerConnection
from oah.services.attach import locate_terminal

log = logging.getLogger(__name__)

RECONNECT_SECONDS = 0.5
"""Seconds between looks for the terminal of a session that has none."""
MAX_VIEWERS = 1_000
RETAINED_NOTE_TYPES = ("size", "bound", "writer")


class TerminalFanout:
    """The terminal of one session, as long as somebody watches."""

    def __init__(self, context: ApiContext, session_id: SessionId) -> None:
        self._context = context
        self.session_id = session_id
        self.viewers: set[asyncio.Event] = set()
        self.buffer = RingBuffer()
        self.snapshot: Snapshot | None = None
        self.notes: dict[str, Note] = {}
        """The latest of each kind that describes the terminal as it is."""
        self.generation = 0
        """Grows with every terminal that the session gets; offsets of one say nothing about another's."""
        self.connected = False
        self._connection: WorkerConnection | None = None
        self._snapshot_requested = False
        self.task: asyncio.Task[None] | None = None

    @property
    def bound(self) -> tuple[str | None, int]:
        """Which run and attempt the terminal is at."""
        note = self.notes.get("bound")
        return (None, 0) if note is None else (note.data.get("run_id"), int(note.data.get("attempt") or 0))

    @property
    def bound_since(self) -> int:
        """The offset from which on it is."""
        note = self.notes.get("bound")
        return 0 if note is None else int(note.data.get("offset") or 0)

    def wake(self) -> None:
        """Make every viewer look."""
        for viewer in self.viewers:
            viewer.set()

    async def request_snapshot(self) -> None:
        """A fresh snapshot, once for all who need one."""
        connection = self._connection
        if connection is None or self._snapshot_requested:
            return
        self._snapshot_requested = True
        try:
            await connection.send_note("snapshot", {})
        except Unavailable:
            return  # the line has ended, and everything begins anew

    async def run(self) -> None:
        """Until it is cancelled: nobody watches any more."""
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
    """All rooms of the process. ``close`` may be called from any thread."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._fanouts: dict[SessionId, TerminalFanout] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._viewers = {"read": 0, "write": 0}
        self.closing = False

    def attach(self, loop: asyncio.AbstractEventLoop) -> None:
        """The loop that rooms live in."""
        self._loop = loop

    def close(self) -> None:
        """End all of them; viewers come back elsewhere. Repeatable."""
        self.closing = True
        if self._loop is None:
            return
        try:
            self._loop.call_soon_threadsafe(self._wake_all)
        except RuntimeError:
            return  # the loop has ended, and its rooms with it

    def _wake_all(self) -> None:
        for fanout in self._fanouts.values():
            fanout.wake()

    def add_viewer(self, session_id: SessionId) -> tuple[TerminalFanout, asyncio.Event]:
        """A place in the session's room, and what is set when something happens there. Raises Unavailable."""
        if self.closing:
            raise Unavailable("this process goes away", hint="connect again")
        if self._viewers["read"] >= MAX_VIEWERS:
            raise Unavailable("too many viewers at this process", code="too_many_viewers")
        fanout = self._fanouts.get(session_id)
        if fanout is None:
            fanout = self._fanouts[session_id] = TerminalFanout(self._context, session_id)
            fanout.task = asyncio.create_task(fanout.run(), name=f"room {session_id}")
        viewer = asyncio.Event()
        fanout.viewers.add(viewer)
        self.adjust_viewer_count("read", 1)
        return fanout, viewer

    def remove_viewer(self, fanout: TerminalFanout, viewer: asyncio.Event) -> None:
        """The last one turns the light off."""
        fanout.viewers.discard(viewer)
        self.adjust_viewer_count("read", -1)
        if not fanout.viewers and self._fanouts.get(fanout.session_id) is fanout:
            del self._fanouts[fanout.session_id]
            if fanout.task is not None:
                fanout.task.cancel()

    def adjust_viewer_count(self, kind: str, change: int) -> None:
        """Viewers and writers, for the gauge."""
        self._viewers[kind] += change
        self._context.telemetry.gauge("oah_viewers", self._viewers[kind], kind=kind)
