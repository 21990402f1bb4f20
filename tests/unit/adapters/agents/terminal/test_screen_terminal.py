"""Check that quiet time excludes rendering time and scheduling delays."""

from datetime import timedelta
from typing import Any, cast
from unittest.mock import Mock

from oah.adapters.agents.terminal import screen_terminal
from oah.adapters.agents.terminal.emulator import ScreenEmulator
from oah.adapters.agents.terminal.screen_terminal import ScreenTerminal

SOON = timedelta(milliseconds=10)


class Program:
    """Fake terminal with scripted output and a manual clock."""

    dropped = position = 0

    def __init__(self, monkeypatch: Any, *chunks: bytes | None) -> None:
        self.chunks = list(chunks)
        self.now = 1024.0  # Whole seconds add up exactly, which those of the real clock do not.
        self.late = 0.0
        monkeypatch.setattr(screen_terminal.time, "monotonic", lambda: self.now)

    def read(self, size: int, timeout: timedelta) -> bytes | None:
        chunks = self.chunks.pop(0) if self.chunks else None
        if chunks is None:
            self.now += timeout.total_seconds() + self.late
        self.late = 0.0
        return chunks

    def screen(self, idle_spinner: str = "") -> ScreenTerminal:
        return ScreenTerminal(cast(Any, self), ScreenEmulator(rows=4, columns=20), Mock(idle_spinner=idle_spinner))


def test_processing_time_does_not_count_as_quiet(monkeypatch: Any) -> None:
    program = Program(monkeypatch, b"one", b"two")
    screen = program.screen()
    screen.pump(SOON)
    program.now += 30  # simulate slow rendering
    assert screen.quiet_seconds == 0
    screen.pump(SOON)
    assert screen.quiet_seconds < 1
    program.now += 30
    screen.pump(timedelta(seconds=2))
    assert screen.quiet_seconds > 2


def test_late_wakeup_triggers_another_read(monkeypatch: Any) -> None:
    program = Program(monkeypatch, b"one", None, b"two")
    screen = program.screen()
    screen.pump(SOON)
    program.late = 30.0
    screen._read_chunk(SOON, SOON)
    assert screen.quiet_seconds == 0
    assert "onetwo" in screen.capture().text


def test_idle_spinner_counts_as_quiet(monkeypatch: Any) -> None:
    program = Program(monkeypatch)
    screen = program.screen("⠋⠙")
    for output, is_quiet in (("\x1b[2;1H⠙\x1b[0m", True), ("⠋ text", False)):
        program.now += 30
        program.chunks.append(output.encode())
        screen.catch_up()
        assert (screen.quiet_seconds >= 30) is is_quiet
