"""Connect a terminal to its screen emulator, answer terminal queries and track the times of output and key presses.

One thread at a time reads and types: the slot thread during a turn, and the idle pump otherwise. A reply to a terminal
query therefore never lands in the middle of input text.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta

from oah.adapters.agents.terminal.emulator import ScreenEmulator
from oah.adapters.agents.terminal.io import PtyTerminal
from oah.core.dialogue.config.screen_profile import ScreenProfile
from oah.core.dialogue.screens import turn
from oah.core.dialogue.screens.classify import ScreenClassification, classify_screen
from oah.core.dialogue.terminal.screen import Screen
from oah.core.dialogue.terminal.text import strip_escapes
from oah.errors import AgentError

PUMP_INTERVAL = timedelta(seconds=0.1)
"""Maximum wait before deadlines and cancellation are checked again."""

KEY_TIMEOUT = timedelta(seconds=2)
"""Maximum time for the program to read a key press."""

_ECHO_SECONDS = 0.3
"""Seconds allowed for a key press to appear on screen."""
_READ_SIZE = 65_536
_QUERY_REPLY_TIMEOUT = timedelta(seconds=0.2)
_READ_TIME_RATIO = 3.0
"""Ratio of time spent reading output to time spent inspecting the screen during heavy output.

This limits inspection to about a quarter of the time.
"""
_SLOW_INSPECTION_SECONDS = 0.005
_STALL_SECONDS = 0.2
_MAX_READ_SECONDS = 0.5
_MAX_CATCH_UP_READS = 64


class ScreenTerminal:
    """A terminal with its screen emulator and profile rules. Not thread-safe."""

    def __init__(self, terminal: PtyTerminal, model: ScreenEmulator, rules: ScreenProfile) -> None:
        self.terminal = terminal
        self.model = model
        self.rules = rules
        self.output_at = self.key_at = time.monotonic()
        """Monotonic times of the program's last output and the driver's last key press."""
        self.polled_at = self.output_at
        """Monotonic time of the last read. Processing and scheduling delays after it do not count as silence."""
        self.submitted_at = self.output_at
        """Monotonic time at which the driver last typed a prompt into the empty composer."""
        self.placeholder = ""
        """Composer text that the program drew itself, such as a suggested prompt. It does not count as a draft."""
        self._lost = 0
        self._dialog_stability: turn.TrackedDialog | None = None
        self._returned_at = time.monotonic()

    @property
    def quiet_seconds(self) -> float:
        """Seconds from the last output or key press to the last read."""
        return max(self.polled_at - max(self.output_at, self.key_at), 0.0)

    def stable_seconds(self, reading: ScreenClassification) -> float:
        """Return how many seconds the dialog has been unchanged, ignoring countdowns.

        Without a dialog, returns `quiet_seconds`. Only the thread that drives the terminal may call this.
        """
        if reading.dialog is None:
            self._dialog_stability = None
            return self.quiet_seconds
        before = self._dialog_stability
        self._dialog_stability = turn.track_dialog(before, reading.dialog, output_at=self.output_at, key_at=self.key_at)
        return self._dialog_stability.stable_seconds(self.polled_at, self.rules.turn)

    @property
    def echo_pending(self) -> bool:
        """Whether a user pressed a key so recently that the screen may not show it yet."""
        return time.monotonic() - self.terminal.pressed_at < _ECHO_SECONDS

    def pump(self, timeout: timedelta) -> bool:
        """Read output and answer terminal queries. Return False at EOF.

        Raises AgentError if the program does not read the replies.
        """
        started_at = time.monotonic()
        cost = started_at - self._returned_at
        alive, got_data = self._read_chunk(timeout, KEY_TIMEOUT)
        if alive and got_data and cost > _SLOW_INSPECTION_SECONDS:
            end = started_at + min(cost * _READ_TIME_RATIO, _MAX_READ_SECONDS)
            while alive and (left := end - time.monotonic()) > 0:
                alive, _ = self._read_chunk(timedelta(seconds=left), KEY_TIMEOUT)
        self._returned_at = time.monotonic()
        return alive

    def catch_up(self) -> bool:
        """Consume buffered output without waiting for more. Return False at EOF."""
        alive = True
        for _ in range(_MAX_CATCH_UP_READS):
            alive, got_data = self._read_chunk(timedelta(0), _QUERY_REPLY_TIMEOUT)
            if not alive or not got_data:
                break
        self._returned_at = time.monotonic()
        return alive

    def drain(self, seconds: float) -> None:
        """Read the output left after the process exits, until EOF or for at most `seconds`."""
        end = time.monotonic() + seconds
        with suppress(AgentError):
            while self.pump(timedelta(seconds=0.05)) and time.monotonic() < end:
                pass

    def _read_chunk(self, timeout: timedelta, write_timeout: timedelta) -> tuple[bool, bool]:
        """Process one chunk of output. Return whether the terminal is still open and whether data was read."""
        started_at = time.monotonic()
        data = self.terminal.read(_READ_SIZE, timeout)
        if data is None and time.monotonic() - started_at > timeout.total_seconds() + _STALL_SECONDS:
            data = self.terminal.read(_READ_SIZE, PUMP_INTERVAL)  # the reader thread may have been starved of CPU too
        self.polled_at = time.monotonic()
        if data is None:
            return True, False
        if not data:
            return False, False
        if self.terminal.dropped != self._lost:
            self._lost = self.terminal.dropped
            self.model.mark_gap()
        spinner = self.rules.idle_spinner
        if not spinner or strip_escapes(data.decode(errors="replace")).strip(spinner):
            self.output_at = self.polled_at
        answers = self.model.feed(data, upto=self.terminal.position)
        if answers:
            self.terminal.write(answers, write_timeout)
        return True, True

    def press(self, key: bytes) -> None:
        """Type a key. Raises AgentError."""
        self.terminal.write(key, KEY_TIMEOUT)
        self.key_at = time.monotonic()

    def write(self, data: bytes, timeout: timedelta, *, stop: Callable[[], bool]) -> None:
        """Write text without interleaving other input. `stop` aborts a blocked write. Raises AgentError."""
        self.terminal.write(data, timeout, stop=stop)
        self.key_at = time.monotonic()

    def capture(self) -> Screen:
        """Return the current screen."""
        return self.model.capture()

    def classify(self) -> ScreenClassification:
        """Classify the current screen using the profile's rules."""
        reading = classify_screen(self.capture(), self.rules.screen)
        if self.placeholder and reading.composer is not None and reading.composer.draft == self.placeholder:
            return replace(reading, composer=replace(reading.composer, draft=""))
        return reading
