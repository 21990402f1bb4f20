"""Serve one WebSocket viewer of a terminal.

A run viewer follows the run across attempts and workers, and ends with the run. A session viewer stays until it
disconnects or the session closes.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

from starlette.concurrency import run_in_threadpool
from starlette.websockets import WebSocket, WebSocketDisconnect, WebSocketState

from oah.api.attach.fanout import FanoutRegistry, TerminalFanout
from oah.api.auth import KEY_CHECK_SECONDS
from oah.api.context import ApiContext
from oah.core.dialogue.frames import LONGEST_INPUT, PIECE, Frame, Note, Output, decoded, encoded
from oah.core.model.ids import RunId, WorkspaceId
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import SessionState
from oah.errors import Conflict, NotFound, OahError, Unauthorized, Unavailable
from oah.ports.attach import WorkerConnection, WriterEvent
from oah.services.runs.attach import locate_terminal

CLOSE_NORMAL, CLOSE_UNAVAILABLE, CLOSE_RESTARTING = 1000, 4503, 1012
REVOKED, NO_TERMINAL, WRITER_PRESENT = 4401, 4404, 4409
"""Application close codes are 4000 plus the matching HTTP status."""
NO_TERMINAL_TIMEOUT_LEASES = 3
"""Lease periods that an active run may go without a terminal, which allows time for recovery."""
STATUS_POLL_SECONDS = 2.0
"""Interval between SQL status checks while there is no terminal."""
INITIAL_POLL_SECONDS = 0.2
"""Initial interval between checks. A run's end is recorded shortly after its terminal closes."""
MIN_SNAPSHOT_INTERVAL = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class ViewerOptions:
    """The target and permissions of a viewer.

    Attributes:
        run: The run to follow, or None to follow the session.
        write: Whether to forward the viewer's keystrokes.
        takeover: Whether to replace the current writer.
        check: Raises `Unauthorized` once the key is revoked or expired. None if there is no key.
    """

    run: Run | None
    workspace_id: WorkspaceId
    by: str
    write: bool = False
    takeover: bool = False
    check: Callable[[], None] | None = None


class _ViewerClosed(Exception):  # Used for control flow, including normal closes.
    def __init__(self, code: int, reason: str, **data: Any) -> None:
        self.code, self.reason, self.data = code, reason, data


class TerminalViewer:
    """Relay output and input between a terminal and one WebSocket."""

    def __init__(
        self,
        socket: WebSocket,
        context: ApiContext,
        fanouts: FanoutRegistry,
        fanout: TerminalFanout,
        wakeup: asyncio.Event,
        options: ViewerOptions,
    ) -> None:
        self._socket = socket
        self._context = context
        self._fanouts = fanouts
        self._fanout = fanout
        self._wakeup = wakeup
        self._options = options
        self._send_lock = asyncio.Lock()
        self._offset: int | None = None
        self._generation = -1
        self._sent_notes: dict[str, Note] = {}
        self._no_terminal_since: float | None = None
        self._checked_at = float("-inf")
        self._snapshot_requested_at = float("-inf")
        self._write_connection: WorkerConnection | None = None

    async def run(self) -> None:
        """Serve the accepted WebSocket until it closes."""
        tasks = [asyncio.create_task(self._send_output()), asyncio.create_task(self._receive_input())]
        if self._options.write:
            tasks.append(asyncio.create_task(self._maintain_write_lease()))
        if self._options.check is not None:
            tasks.append(asyncio.create_task(self._monitor_key(self._options.check)))
        closed = _ViewerClosed(CLOSE_UNAVAILABLE, "broken")
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            for task in done:
                error = task.exception()
                if isinstance(error, _ViewerClosed):
                    closed = error
                elif error is not None and not self._is_disconnect(error):
                    raise error
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self._close(closed)

    def _is_disconnect(self, error: BaseException) -> bool:
        gone = self._socket.client_state is WebSocketState.DISCONNECTED
        return isinstance(error, WebSocketDisconnect) or (gone and isinstance(error, (RuntimeError, OSError)))

    async def _close(self, over: _ViewerClosed) -> None:
        if self._socket.application_state is not WebSocketState.CONNECTED:
            return
        with suppress(WebSocketDisconnect, RuntimeError, OSError):
            await asyncio.wait_for(self._send(Note("end", {"reason": over.reason, **over.data})), 2)
            await asyncio.wait_for(self._socket.close(over.code, over.reason[:100]), 2)

    async def _monitor_key(self, check: Callable[[], None]) -> None:
        """Close the viewer when its key becomes invalid. A store outage does not close it."""
        while True:
            await asyncio.sleep(KEY_CHECK_SECONDS)
            try:
                await run_in_threadpool(check)
            except Unauthorized as error:
                raise _ViewerClosed(REVOKED, error.message) from error
            except Unavailable:
                continue

    # Output

    async def _send_output(self) -> None:
        while True:
            self._wakeup.clear()
            if self._fanouts.closing:
                raise _ViewerClosed(CLOSE_RESTARTING, "the API is restarting")
            if not self._has_terminal:
                await self._wait_for_terminal()
                continue
            self._no_terminal_since = None
            await self._send_changed_notes()
            frame = self._next_frame()
            if frame is None:
                await self._wait(STATUS_POLL_SECONDS)
            elif isinstance(frame, Output) and not frame.data:
                await self._wait(STATUS_POLL_SECONDS * 5)
            else:
                await self._send(frame)

    @property
    def _has_terminal(self) -> bool:
        """Whether there is a terminal to show to this viewer."""
        fanout, run = self._fanout, self._options.run
        if not fanout.connected:
            return False
        return run is None or fanout.bound[0] == run.id or self._is_behind

    @property
    def _is_bound_elsewhere(self) -> bool:
        """Whether the terminal is no longer bound to the viewer's run."""
        return self._options.run is not None and self._fanout.bound[0] != self._options.run.id

    @property
    def _is_behind(self) -> bool:
        """Whether output from before the terminal's current binding remains to be sent."""
        fanout = self._fanout
        return self._generation == fanout.generation and self._offset is not None and self._offset < fanout.bound_since

    def _next_frame(self) -> Frame | None:
        """Return the next frame, an empty `Output` if there is no new data, or None while awaiting a snapshot."""
        fanout = self._fanout
        if self._generation != fanout.generation:
            self._generation, self._offset = fanout.generation, None
        limit = PIECE
        if self._options.run is not None and fanout.bound[0] != self._options.run.id and self._offset is not None:
            limit = min(PIECE, fanout.bound_since - self._offset)
        if self._offset is not None and (data := fanout.buffer.read(self._offset, limit)) is not None:
            begin, self._offset = self._offset, self._offset + len(data)
            return Output(begin, data)
        snapshot = fanout.snapshot
        if snapshot is None or fanout.buffer.read(snapshot.offset, 0) is None:
            fanout.snapshot = None
            asyncio.get_running_loop().create_task(fanout.request_snapshot())
            return None
        missed = 0 if self._offset is None else snapshot.offset - self._offset
        if missed > 0:
            self._context.telemetry.count("oah_terminal_skipped_bytes_total", missed)
            self._offset = None
            return Note("skipped", {"bytes": missed})
        self._offset = snapshot.offset
        return snapshot

    async def _send_changed_notes(self) -> None:
        for kind, note in list(self._fanout.notes.items()):
            if self._sent_notes.get(kind) != note:
                self._sent_notes[kind] = note
                await self._send(note)

    async def _wait_for_terminal(self) -> None:
        """Wait for a terminal, checking whether the run or session has ended."""
        now = asyncio.get_running_loop().time()
        if self._no_terminal_since is None:
            self._no_terminal_since, self._checked_at = now, float("-inf")
            self._generation = -1
        pause = INITIAL_POLL_SECONDS if now - self._no_terminal_since < STATUS_POLL_SECONDS else STATUS_POLL_SECONDS
        if now - self._checked_at >= pause:
            self._checked_at = now
            if self._options.run is not None:
                await self._check_run(self._options.run.id, now - self._no_terminal_since)
            else:
                await self._check_session()
        await self._wait(pause)

    async def _check_session(self) -> None:
        try:
            session = await run_in_threadpool(self._context.store.sessions.get_session, self._fanout.session_id, None)
        except NotFound:
            raise _ViewerClosed(CLOSE_NORMAL, "the session is gone") from None
        except Unavailable:
            return
        if session.state is SessionState.CLOSED:
            raise _ViewerClosed(CLOSE_NORMAL, "the session is closed")
        await self._send_waiting_note(session.state.value, 0)

    async def _check_run(self, run_id: RunId, waited_seconds: float) -> None:
        try:
            run = await run_in_threadpool(self._context.store.runs.get_run, run_id, None)
        except NotFound:
            raise _ViewerClosed(CLOSE_NORMAL, "the run is gone") from None
        except Unavailable:
            return
        if run.status.terminal:
            error = None if run.error is None else run.error.code
            raise _ViewerClosed(CLOSE_NORMAL, f"the run is {run.status}", status=run.status.value, error=error)
        if not run.status.active or run.is_asleep:
            self._no_terminal_since = None  # A queued or sleeping run may wait indefinitely.
        elif waited_seconds > self._context.lease.total_seconds() * NO_TERMINAL_TIMEOUT_LEASES:
            raise _ViewerClosed(NO_TERMINAL, "the run has no terminal: its worker has exited, or its agent uses none")
        await self._send_waiting_note(run.status.value, run.attempt, asleep=run.is_asleep)

    async def _send_waiting_note(self, status: str, attempt: int, *, asleep: bool = False) -> None:
        note = Note("waiting", {"status": status, "attempt": attempt, **({"asleep": True} if asleep else {})})
        if self._sent_notes.get("waiting") != note:
            self._sent_notes = {"waiting": note}
            await self._send(note)

    async def _wait(self, seconds: float) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._wakeup.wait(), seconds)

    async def _send(self, frame: Frame) -> None:
        """Send a frame. Backpressure blocks only this viewer."""
        message = encoded(frame)
        async with self._send_lock:
            if isinstance(message, bytes):
                await self._socket.send_bytes(message)
            else:
                await self._socket.send_text(message)

    # Input

    async def _receive_input(self) -> None:
        while True:
            message = await self._socket.receive()
            if message["type"] == "websocket.disconnect":
                raise WebSocketDisconnect(message.get("code", 1005))
            keys, text = message.get("bytes"), message.get("text")
            if keys:
                await self._forward_keys(keys)
            elif text:
                await self._handle_control_frame(text)

    async def _forward_keys(self, keys: bytes) -> None:
        if len(keys) > LONGEST_INPUT:
            await self._refuse("too_much", f"at most {LONGEST_INPUT} bytes at a time")
        elif self._write_connection is None or not self._has_terminal or self._is_bound_elsewhere:
            await self._refuse("not_writing", "input ignored: this viewer is read-only, or there is no terminal")
        else:
            with suppress(Unavailable):
                await self._write_connection.send_keys(keys)

    async def _handle_control_frame(self, text: str) -> None:
        note = decoded(text)
        if not isinstance(note, Note):
            await self._refuse("invalid_frame", "invalid terminal frame")
        elif note.type == "snapshot":
            now = asyncio.get_running_loop().time()
            if now - self._snapshot_requested_at >= MIN_SNAPSHOT_INTERVAL:
                self._snapshot_requested_at, self._offset, self._fanout.snapshot = now, None, None
                self._wakeup.set()
        elif note.type == "resize" and self._write_connection is not None and not self._is_bound_elsewhere:
            with suppress(Unavailable):
                await self._write_connection.send_note("resize", note.data)
        elif note.type == "resize":
            await self._refuse("not_writing", "resizing requires write access")

    async def _refuse(self, code: str, message: str) -> None:
        await self._send(Note("refused", {"code": code, "message": message}))

    # Write lease

    async def _maintain_write_lease(self) -> None:
        """Hold the write lease, following the terminal across workers, until another viewer takes over."""
        takeover = self._options.takeover  # Applies only once, so a reconnect never displaces a writer.
        while True:
            while not self._has_terminal:
                await asyncio.sleep(0.1)
            try:
                async with self._open_write_connection(takeover=takeover) as connection:
                    takeover = False
                    if await self._hold_write_lease(connection):
                        return
            except Conflict as error:
                await self._refuse("writer_present", error.message)
                raise _ViewerClosed(WRITER_PRESENT, error.message) from error
            except NotFound, Unavailable:
                pass
            await asyncio.sleep(0.5)

    @asynccontextmanager
    async def _open_write_connection(self, *, takeover: bool) -> AsyncGenerator[WorkerConnection]:
        context = self._context
        endpoint = await run_in_threadpool(
            locate_terminal, context.store.owners, context.broker, self._fanout.session_id
        )
        if endpoint is None:
            raise NotFound("no worker has the session")
        async with context.lines.open_input(endpoint, by=self._options.by, takeover=takeover) as connection:
            yield connection

    async def _hold_write_lease(self, connection: WorkerConnection) -> bool:
        """Hold the lease. Return True after a takeover, or False if the connection closed."""
        first = await connection.receive()
        if not isinstance(first, Note) or first.type != "granted":
            raise Conflict("another viewer has write access", code="writer_present")
        self._fanouts.adjust_viewer_count("write", 1)
        self._write_connection = connection
        taken_over = False
        try:
            await self._record_attach(first.data.get("before"))
            await self._send(first)
            while (frame := await connection.receive()) is not None:
                if isinstance(frame, Note):
                    taken_over = frame.type == "taken_over"
                    await self._send(frame)
                if taken_over:
                    return True
            return False
        finally:
            self._write_connection = None
            self._fanouts.adjust_viewer_count("write", -1)
            if not taken_over:
                await asyncio.shield(self._record_writer_event(WriterEvent.DETACHED, None))

    async def _record_attach(self, before: str | None) -> None:
        await self._record_writer_event(WriterEvent.ATTACHED if before is None else WriterEvent.TAKEN_OVER, before)

    async def _record_writer_event(self, note: WriterEvent, before: str | None) -> None:
        run_id, attempt = self._fanout.bound
        context, session_id = self._context, self._fanout.session_id

        def write() -> None:
            with suppress(OahError):
                number = context.store.terminal_audit.record_writer_event(
                    session_id,
                    note,
                    by=self._options.by,
                    workspace_id=self._options.workspace_id,
                    run_id=None if run_id is None else RunId(run_id),
                    attempt=attempt,
                    before=before,
                )
                context.broker.publish_event_hints([(session_id, number)])

        await run_in_threadpool(write)
