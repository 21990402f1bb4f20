"""Stream events over SSE without gaps or duplicates: first from SQL, then from the tailer.

Each stream tracks the last event number it processed and ignores events up to that number. After a gap or a buffer
overflow, it catches up from SQL again. Everything except SQL reads runs in the event loop and needs no locks.
"""

import asyncio
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

from starlette.concurrency import run_in_threadpool

from oah.api.context import ApiContext
from oah.api.schemas.responses import event_document, json_bytes
from oah.api.streaming.event_tailer import EventTailer
from oah.api.streaming.event_waiters import EventWaiters
from oah.api.streaming.mailbox_notifier import MAX_READERS_PER_RUN
from oah.api.streaming.run_completion import RunCompletion
from oah.core.model.ids import SessionId
from oah.core.model.runs.event import Event, EventType
from oah.errors import LimitReached, NotFound, Unavailable
from oah.services.runs import events as stream
from oah.services.runs.events import StreamSource

MAX_BUFFERED_EVENTS = 1_000
"""Number of events that a reader may fall behind before it must catch up from SQL."""

RUN_END_EVENTS = frozenset(kind.value for kind in EventType if kind.ends_run)
RUN_RESUME_EVENTS = frozenset({EventType.RUN_QUEUED.value, EventType.RUN_STARTED.value})


class EventBuffer:
    """Bounded buffer of tailed events for one stream."""

    def __init__(self) -> None:
        self._events: deque[Event] = deque()
        self._changed = asyncio.Event()
        self.overrun = False

    def push(self, event: Event) -> None:
        """Append an event. A full buffer is cleared and marked as overrun."""
        if len(self._events) >= MAX_BUFFERED_EVENTS:
            self._events.clear()
            self.overrun = True
        if not self.overrun:
            self._events.append(event)
        self._changed.set()

    def wake(self) -> None:
        """Wake the waiting reader."""
        self._changed.set()

    def restart(self) -> None:
        """Reset the buffer before the reader catches up from SQL."""
        self._events.clear()
        self.overrun = False

    async def take(self, timeout: float) -> list[Event]:
        """Remove and return the buffered events, waiting up to `timeout` seconds for the first."""
        if not self._events and not self.overrun:
            self._changed.clear()
            try:
                async with asyncio.timeout(timeout):
                    await self._changed.wait()
            except TimeoutError:
                return []
        events = list(self._events)
        self._events.clear()
        return events


class EventStreams:
    """Registry of the process's event streams, which run in the loop passed to `attach`."""

    def __init__(self, context: ApiContext, waiters: EventWaiters | None = None) -> None:
        self._context = context
        self._waiters = waiters or EventWaiters()
        self.completion = RunCompletion()
        self.tailer = EventTailer(
            context.store.events, context.broker, context.clock, self._deliver, self.completion.notify
        )
        self._buffers: dict[SessionId, set[EventBuffer]] = {}
        self._streams_per_run: Counter[str] = Counter()
        self._loop: asyncio.AbstractEventLoop | None = None
        self.closing = False
        context.telemetry.gauge("oah_streams_open", 0)

    def attach(self, loop: asyncio.AbstractEventLoop) -> None:
        """Set the event loop. Call this before starting the tailer."""
        self._loop = loop
        self.completion.attach(loop)

    def close(self) -> None:
        """End all streams so that clients reconnect to another process. Thread-safe and idempotent."""
        self.closing = True
        self.completion.close()
        self._call_in_loop(self._wake_all)

    def _call_in_loop(self, function: Callable[..., None], *args: object) -> None:
        loop = self._loop
        if loop is None:
            return
        try:
            loop.call_soon_threadsafe(function, *args)
        except RuntimeError:
            return  # The loop is closed, so no streams remain.

    def _wake_all(self) -> None:
        for buffers in self._buffers.values():
            for buffer in buffers:
                buffer.wake()

    def _deliver(self, events: Sequence[Event]) -> None:
        self._waiters.notify(events)
        self._call_in_loop(self._fan_out, events)

    def _fan_out(self, events: Sequence[Event]) -> None:
        for event in events:
            for buffer in self._buffers.get(event.session_id, ()):
                buffer.push(event)

    def subscribe(self, session_id: SessionId, position: int) -> tuple[EventBuffer, int]:
        """Return a new buffer for the session and the event number after which it starts."""
        buffer = EventBuffer()
        self._buffers.setdefault(session_id, set()).add(buffer)
        self._update_gauge()
        # The tailer ignored this session's hints while it had no reader. Report the last hinted event as the start, so
        # that the stream reads those events from SQL now instead of waiting for the next poll.
        return buffer, max(self.tailer.tail(session_id, position), self.tailer.last_hint(session_id))

    def unsubscribe(self, session_id: SessionId, buffer: EventBuffer) -> None:
        """Remove the buffer of a stream that has ended."""
        buffers = self._buffers.get(session_id, set())
        buffers.discard(buffer)
        if not buffers:
            self._buffers.pop(session_id, None)
        self.tailer.unwatch(session_id)
        self._update_gauge()

    def _update_gauge(self) -> None:
        self._context.telemetry.gauge("oah_streams_open", sum(len(buffers) for buffers in self._buffers.values()))

    @contextmanager
    def reserve_stream(self, by: str | None) -> Generator[None]:
        """Count a stream against the limit of a run key for the duration of the block.

        A run key is the API key that an agent receives for one attempt. Pass None for other callers, which have no
        limit. Raises `LimitReached` (`too_many_readers`).
        """
        if by is None:
            yield
            return
        if self._streams_per_run[by] >= MAX_READERS_PER_RUN:
            raise LimitReached(
                f"this run key already has {MAX_READERS_PER_RUN} open streams",
                code="too_many_readers",
                hint="close one of them first",
            )
        self._streams_per_run[by] += 1
        try:
            yield
        finally:
            self._streams_per_run[by] -= 1
            if not self._streams_per_run[by]:
                del self._streams_per_run[by]

    def open(self, target: StreamSource, *, after: int | None, keep_alive: timedelta) -> AsyncGenerator[bytes]:
        """Return the SSE frames of a new stream."""
        return _Stream(self, self._context, target, after, keep_alive).frames()


class _Stream:
    """One client's stream."""

    def __init__(
        self, streams: EventStreams, context: ApiContext, target: StreamSource, after: int | None, keep_alive: timedelta
    ) -> None:
        self._streams = streams
        self._store = context.store
        self._target = target
        self._after = after
        self._last = after or 0
        self._keep_alive_seconds = keep_alive.total_seconds()
        self._buffer: EventBuffer | None = None
        self._ended = False
        self._has_moved = False

    async def frames(self) -> AsyncGenerator[bytes]:
        """Yield frames until the run ends, the client disconnects or the process stops."""
        yield b"retry: 1000\n: connected\n\n"
        try:
            async for frame in self._reset():
                yield frame
            while not self._finished:
                async for frame in self._catch_up():
                    yield frame
                async for frame in self._follow_live():
                    yield frame
        except Unavailable, NotFound:
            return  # The client gets the error when it reconnects with Last-Event-ID.
        finally:
            self._leave_session()

    async def _reset(self) -> AsyncIterator[bytes]:
        if self._after is None:
            return
        lost = await run_in_threadpool(stream.find_reset_position, self._store.events, self._target, after=self._after)
        if lost is not None:
            self._last = lost
            yield self._render(Event(self._target.session_id, lost, None, 0, "reset", {}, datetime.now(UTC)))

    async def _catch_up(self) -> AsyncIterator[bytes]:
        """Yield missed events from SQL until the stream has caught up with the tailer."""
        while not self._finished:
            target = self._target
            async for part in self._read_pages():
                yield part
            if self._has_moved:
                await self._reload_target()
                continue
            self._last = max(self._last, target.seen)
            if target.run is not None and target.run.status.terminal:
                self._ended = True
            if self._buffer is not None or self._ended:
                return
            self._buffer, position = self._streams.subscribe(target.session_id, self._last)
            if position <= self._last:
                return
            await self._reload_target()

    def _leave_session(self) -> None:
        if self._buffer is not None:
            self._streams.unsubscribe(self._target.session_id, self._buffer)
        self._buffer = None

    async def _read_pages(self) -> AsyncIterator[bytes]:
        while True:
            events = await run_in_threadpool(stream.read_page, self._store.events, self._target, after=self._last)
            if events:
                self._last = events[-1].number
                yield b"".join(map(self._render, events))
            if len(events) < stream.PAGE:
                return

    async def _follow_live(self) -> AsyncIterator[bytes]:
        """Yield tailed events until a gap occurs, and keep-alive comments while idle."""
        buffer = self._buffer
        while buffer is not None and not self._finished:
            events = await buffer.take(self._keep_alive_seconds)
            if frames := b"".join(self._render_consecutive(events, buffer)):  # Each write to the socket has a cost.
                yield frames
            if buffer.overrun or self._has_moved:
                buffer.restart()
                await self._reload_target()
                return
            if not events:
                yield b": keep-alive\n\n"

    def _render_consecutive(self, events: Sequence[Event], buffer: EventBuffer) -> Iterator[bytes]:
        """Render consecutive events, marking the buffer as overrun at the first gap."""
        for event in events:
            if self._ended or event.number <= self._last:
                continue
            if event.number != self._last + 1:
                buffer.overrun = True
                return
            self._last = event.number
            if self._target.run is None or event.run_id == self._target.run.id:
                yield self._render(event)

    async def _reload_target(self) -> None:
        """Read the session and the run again. If a rewind has moved the run, follow it from its new start."""
        run = self._target.run
        session_id, run_id = (self._target.session_id, None) if run is None else (None, run.id)
        store = self._store
        target = await run_in_threadpool(stream.load_source, store.sessions, store.runs, session_id, run_id, None)
        if target.session_id != self._target.session_id:
            self._leave_session()
            self._last = 0
        self._target = target
        self._has_moved = False

    @property
    def _finished(self) -> bool:
        if self._streams.closing:
            self._ended = True
        return self._ended

    def _render(self, event: Event) -> bytes:
        run = self._target.run
        if run is not None and event.run_id == run.id:
            self._has_moved = event.type == EventType.RUN_MOVED
            if event.type in RUN_END_EVENTS:
                self._ended = True
            elif event.type in RUN_RESUME_EVENTS:
                self._ended = False  # The run was requeued after its terminal event.
        return _encode_frame(event.type, event.number, event_document(event))


def _encode_frame(name: str, number: int, document: object) -> bytes:
    return b"event: %s\nid: %d\ndata: %s\n\n" % (name.encode(), number, json_bytes(document))
