"""Expose a worker's terminals to attached users, who read by byte offset and type one at a time.

Viewing does not slow the agent, because recent output is always buffered and full-screen drivers already maintain a
screen. For line-oriented programs, the screen is rendered on demand from the buffer.
"""

import threading
import time
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Protocol

from oah.adapters.agents.terminal.io import PtyTerminal
from oah.core.dialogue.frames import Snapshot
from oah.core.dialogue.input.draft import estimate_draft_length, submits_line
from oah.core.dialogue.terminal.screen import Screen
from oah.core.model.ids import SessionId
from oah.errors import AgentError
from oah.ports.attach import ViewState
lazy from oah.adapters.agents.terminal.emulator import ScreenEmulator  # most agents need none

_REPLAY_CHUNK_BYTES = 64 * 1024
_REPLAY_TAIL_BYTES = 64 * 1024
"""Bytes of recent output to replay when the on-demand emulator has fallen behind. This covers many screens."""
_CLEAR_LINE = b"\x15"
_CLEAR_TIMEOUT = timedelta(seconds=0.5)


class Resizable(Protocol):
    """An agent whose terminal a viewer can resize."""

    def resize(self, *, rows: int, columns: int) -> None: ...


class _LazyEmulator:
    """Screen emulator that replays buffered output only when a viewer needs the screen."""

    def __init__(self, terminal: PtyTerminal, *, rows: int, columns: int) -> None:
        self._terminal = terminal
        self._rows, self._columns = rows, columns
        self._offset = 0
        self._lock = threading.Lock()
        self._model: ScreenEmulator | None = None

    def catch_up(self) -> ScreenEmulator:
        with self._lock:
            if self._model is None:
                self._model = ScreenEmulator(rows=self._rows, columns=self._columns)
            first = max(self._terminal.oldest_offset(), self._terminal.end - _REPLAY_TAIL_BYTES)
            if self._offset < first:
                self._offset = first
                self._model.mark_gap()
            while data := self._terminal.replay(self._offset, _REPLAY_CHUNK_BYTES):
                self._offset += len(data)
                self._model.feed(data, upto=self._offset)
                if self._offset >= first + 2 * _REPLAY_TAIL_BYTES:  # output is arriving faster than it can be replayed
                    break
        return self._model

    def resize(self, *, rows: int, columns: int) -> None:
        self.catch_up().resize(rows=rows, columns=columns)


class LiveView:
    """Live view of one agent's terminal. Implements the port in `oah.ports.attach`."""

    def __init__(
        self,
        session_id: SessionId,
        terminal: PtyTerminal,
        agent: Resizable,
        *,
        model: ScreenEmulator | None,
        rows: int,
        columns: int,
    ) -> None:
        self.session_id = session_id
        self._terminal = terminal
        self._agent = agent
        self._model = model
        self._lazy_emulator = None if model is not None else _LazyEmulator(terminal, rows=rows, columns=columns)
        self._size = self._original_size = rows, columns
        self._bound: tuple[str | None, int, int] = (None, 0, 0)
        self._ended = False
        self._version = 1

    # Called by the driver

    def bind_run(self, run_id: str | None, attempt: int) -> None:
        """Set the run that is using the terminal, or None between runs."""
        if self._bound[:2] != (run_id, attempt):
            self._bound = run_id, attempt, self._terminal.end
            self._notify_viewers()

    def close(self) -> None:
        """Notify viewers that the agent has exited."""
        if not self._ended:
            self._ended = True
            self._notify_viewers()

    def _notify_viewers(self) -> None:
        self._version += 1
        self._terminal.notify_waiters()

    # Called by viewers

    def state(self) -> ViewState:
        """Return the terminal's size, current run and state version."""
        version = self._version
        run_id, attempt, since = self._bound
        rows, columns = self._size
        return ViewState(
            version=version,
            rows=rows,
            columns=columns,
            run_id=run_id,
            attempt=attempt,
            since=since,
            ended=self._ended,
        )

    def read(self, offset: int, limit: int) -> bytes | None:
        """Read output from `offset`. Return None if it is no longer buffered."""
        return self._terminal.replay(offset, limit)

    def snapshot(self) -> Snapshot:
        """Return the escape sequences that repaint the screen, and the offset at which output continues."""
        snapshot = self._current_emulator().snapshot()
        return replace(snapshot, paint=self._terminal.mask.apply(snapshot.paint))

    def screen(self) -> Screen:
        """Return the current screen contents. They are masked again, because a program may draw a secret in pieces."""
        screen, mask = self._current_emulator().capture(), self._terminal.mask.text
        return replace(screen, lines=tuple(map(mask, screen.lines)), above=tuple(map(mask, screen.above)))

    def _current_emulator(self) -> ScreenEmulator:
        if self._lazy_emulator is not None:
            return self._lazy_emulator.catch_up()
        assert self._model is not None
        return self._model

    def wait(self, offset: int, version: int, timeout: timedelta) -> None:
        """Wait for output beyond `offset`, a state change or the timeout."""
        self._terminal.wait_for_output(offset, lambda: self._version != version, timeout)

    # Called by the user with write access

    def send_keys(self, data: bytes, timeout: timedelta) -> None:
        """Write a user's key presses. Raises AgentError if the agent is gone or the input lock stays busy."""
        terminal = self._terminal
        end = time.monotonic() + timeout.total_seconds()
        if self._ended:
            raise AgentError("the agent has exited", code="agent_gone")
        if not terminal.input_lock.acquire(timeout=timeout.total_seconds()):
            raise AgentError("input is being sent to the program; your keystrokes were discarded", code="typing_busy")
        try:
            terminal.pressed_at = time.monotonic()
            left = timedelta(seconds=max(min(end - time.monotonic(), 0.5), 0.05))
            terminal.write(data, left, submits=submits_line(data))
            terminal.draft = estimate_draft_length(terminal.draft, data)
        finally:
            terminal.input_lock.release()

    def resize(self, *, rows: int, columns: int) -> None:
        """Resize the terminal and notify viewers."""
        if self._ended or self._size == (rows, columns):
            return
        if self._lazy_emulator is not None:
            self._lazy_emulator.resize(rows=rows, columns=columns)
        self._agent.resize(rows=rows, columns=columns)
        self._size = rows, columns
        self._notify_viewers()

    def detach_writer(self) -> None:
        """Restore the original size and clear any unfinished input line of a line-oriented program."""
        self.resize(rows=self._original_size[0], columns=self._original_size[1])
        if self._lazy_emulator is not None and self._terminal.draft and not self._ended:
            with suppress(AgentError):
                self.send_keys(_CLEAR_LINE, _CLEAR_TIMEOUT)


class LiveViewRegistry:
    """Thread-safe registry of live views by session."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_session: dict[SessionId, LiveView] = {}

    def add(self, live: LiveView) -> None:
        """Register the view for its session."""
        with self._lock:
            self._by_session[live.session_id] = live

    def remove(self, live: LiveView) -> None:
        """Unregister and close the view. Idempotent."""
        with self._lock:
            if self._by_session.get(live.session_id) is live:
                del self._by_session[live.session_id]
        live.close()

    def find(self, session_id: SessionId) -> LiveView | None:
        """Return the session's view, if it has one."""
        with self._lock:
            return self._by_session.get(session_id)
