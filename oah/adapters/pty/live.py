"""A worker's terminals for those who watch them: found by session, read by offset, typed into by one person at a time.

Reading costs the agent nothing: the terminal keeps its last bytes anyway, and a full-screen agent's screen is drawn
anyway. Of a line-wise program the screen is drawn when somebody looks, from what is kept.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from datetime import timedelta
from typing import Protocol

from oah.adapters.pty.screen import ScreenEmulator
from oah.adapters.pty.terminal import PtyTerminal
from oah.core.dialogue.draft import estimate_draft_length, submits_line
from oah.core.dialogue.frames import Snapshot
from oah.core.dialogue.screen import Screen
from oah.core.model.ids import SessionId
from oah.errors import AgentError
from oah.ports.viewing import ViewState

_REPLAY_CHUNK_BYTES = 64 * 1024
_REPLAY_TAIL_BYTES = 64 * 1024
"""Of a line-wise program's bytes these are drawn when nobody has looked for long: many screens full."""
_CLEAR_LINE = b"\x15"
_CLEAR_TIMEOUT = timedelta(seconds=0.5)


class Resizable(Protocol):
    """Whose size a viewer may change."""

    def resize(self, *, rows: int, columns: int) -> None: ...


class _LazyEmulator:
    """The screen of a program that nobody draws: caught up with when somebody looks."""

    def __init__(self, terminal: PtyTerminal, *, rows: int, columns: int) -> None:
        self._terminal = terminal
        self._model = ScreenEmulator(rows=rows, columns=columns)
        self._offset = 0
        self._lock = threading.Lock()

    def catch_up(self) -> ScreenEmulator:
        with self._lock:
            first = max(self._terminal.oldest_offset(), self._terminal.end - _REPLAY_TAIL_BYTES)
            if self._offset < first:
                self._offset = first
                self._model.mark_gap()
            while data := self._terminal.replay(self._offset, _REPLAY_CHUNK_BYTES):
                self._offset += len(data)
                self._model.feed(data, upto=self._offset)
                if self._offset >= first + 2 * _REPLAY_TAIL_BYTES:  # it writes faster than we draw
                    break
        return self._model

    def resize(self, *, rows: int, columns: int) -> None:
        self.catch_up().resize(rows=rows, columns=columns)


class LiveView:
    """ports.viewing.LiveTerminal."""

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

    # -- told by the agent ------------------------------------------------------------------------------------------

    def bind_run(self, run_id: str | None, attempt: int) -> None:
        """Which run the terminal is at, None: none."""
        if self._bound[:2] != (run_id, attempt):
            self._bound = run_id, attempt, self._terminal.end
            self._notify_viewers()

    def close(self) -> None:
        """The agent is gone."""
        if not self._ended:
            self._ended = True
            self._notify_viewers()

    def _notify_viewers(self) -> None:
        self._version += 1
        self._terminal.notify_waiters()

    # -- viewers ----------------------------------------------------------------------------------------------------

    def state(self) -> ViewState:
        """See ports.viewing.LiveTerminal."""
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

    @property
    def end_offset(self) -> int:
        """See ports.viewing.LiveTerminal."""
        return self._terminal.end

    def read(self, offset: int, limit: int) -> bytes | None:
        """See ports.viewing.LiveTerminal."""
        return self._terminal.replay(offset, limit)

    def snapshot(self) -> Snapshot:
        """See ports.viewing.LiveTerminal."""
        return self._current_emulator().snapshot()

    def screen(self) -> Screen:
        """See ports.viewing.LiveTerminal."""
        return self._current_emulator().capture()

    def _current_emulator(self) -> ScreenEmulator:
        if self._lazy_emulator is not None:
            return self._lazy_emulator.catch_up()
        assert self._model is not None
        return self._model

    def wait(self, offset: int, version: int, timeout: timedelta) -> None:
        """See ports.viewing.LiveTerminal."""
        self._terminal.wait_for_output(offset, lambda: self._version != version, timeout)

    # -- the writer -------------------------------------------------------------------------------------------------

    def send_keys(self, data: bytes, timeout: timedelta) -> None:
        """See ports.viewing.LiveTerminal."""
        terminal = self._terminal
        end = time.monotonic() + timeout.total_seconds()
        if self._ended:
            raise AgentError("the agent is gone", code="agent_gone")
        if not terminal.input_lock.acquire(timeout=timeout.total_seconds()):
            raise AgentError("a text is being given to the program; nothing was typed", code="typing_busy")
        try:
            terminal.pressed_at = time.monotonic()
            left = timedelta(seconds=max(min(end - time.monotonic(), 0.5), 0.05))
            terminal.write(data, left, gives=submits_line(data))
            terminal.draft = estimate_draft_length(terminal.draft, data)
        finally:
            terminal.input_lock.release()

    def resize(self, *, rows: int, columns: int) -> None:
        """See ports.viewing.LiveTerminal."""
        if self._ended or self._size == (rows, columns):
            return
        if self._lazy_emulator is not None:
            self._lazy_emulator.resize(rows=rows, columns=columns)
        self._agent.resize(rows=rows, columns=columns)
        self._size = rows, columns
        self._notify_viewers()

    def detach_writer(self) -> None:
        """See ports.viewing.LiveTerminal."""
        self.resize(rows=self._original_size[0], columns=self._original_size[1])
        if self._lazy_emulator is not None and self._terminal.draft and not self._ended:
            with suppress(AgentError):
                self.send_keys(_CLEAR_LINE, _CLEAR_TIMEOUT)


class LiveViewRegistry:
    """ports.viewing.LiveTerminals. Thread safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_session: dict[SessionId, LiveView] = {}

    def add(self, live: LiveView) -> None:
        """The session's agent has a terminal now."""
        with self._lock:
            self._by_session[live.session_id] = live

    def remove(self, live: LiveView) -> None:
        """And no more. Repeatable."""
        with self._lock:
            if self._by_session.get(live.session_id) is live:
                del self._by_session[live.session_id]
        live.close()

    def find(self, session_id: SessionId) -> LiveView | None:
        """See ports.viewing.LiveTerminals."""
        with self._lock:
            return self._by_session.get(session_id)
