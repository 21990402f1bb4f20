"""A terminal together with its screen: what the program writes is drawn and answered, what we press is remembered.

Used by one thread at a time: the slot thread during a turn, the attendant otherwise. Only that thread takes and types,
so that no answer of the terminal lands in the middle of a text.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta

from oah.adapters.pty.screen import ScreenEmulator
from oah.adapters.pty.terminal import PtyTerminal
from oah.core.dialogue import turn
from oah.core.dialogue.reading import ScreenClassification, classify_screen
from oah.core.dialogue.screen import Screen
from oah.core.dialogue.screen_profile import ScreenProfile
from oah.errors import AgentError

PUMP_INTERVAL = timedelta(seconds=0.1)
"""Longest wait before a deadline or a cancel is looked at again."""

KEY_TIMEOUT = timedelta(seconds=2)
"""How long a program may take to read a key."""

_ECHO_SECONDS = 0.3
"""Seconds within which a program shows a key."""
_READ_SIZE = 65_536
_QUERY_REPLY_TIMEOUT = timedelta(seconds=0.2)
_READ_TIME_RATIO = 3.0
"""While a program floods, looking costs at most a quarter of the time: after a look it is only read for three times as
long as the look took."""
_SLOW_INSPECTION_SECONDS = 0.005
_STALL_SECONDS = 0.2
_MAX_READ_SECONDS = 0.5
_MAX_CATCH_UP_READS = 64


class ScreenTerminal:
    """See the module."""

    def __init__(self, terminal: PtyTerminal, model: ScreenEmulator, rules: ScreenProfile) -> None:
        self.terminal = terminal
        self.model = model
        self.rules = rules
        self.output_at = self.key_at = time.monotonic()
        """When the program last wrote, and when we last pressed something (monotonic seconds)."""
        self.polled_at = self.output_at
        """When we last listened to it. What we do between two times of listening, and what others do with our
        processor meanwhile, is no silence of the program."""
        self._lost = 0
        self._dialog_stability: turn.TrackedDialog | None = None
        self._returned_at = time.monotonic()

    @property
    def quiet_seconds(self) -> float:
        """Seconds since the last output or key, as far as we have listened."""
        return max(self.polled_at - max(self.output_at, self.key_at), 0.0)

    def stable_seconds(self, reading: ScreenClassification) -> float:
        """Seconds for which the dialog that it shows has stood, though something in it ticks; without one as `quiet`.
        For whoever drives the terminal."""
        if reading.dialog is None:
            self._dialog_stability = None
            return self.quiet_seconds
        before = self._dialog_stability
        self._dialog_stability = turn.track_dialog(before, reading.dialog, output_at=self.output_at, key_at=self.key_at)
        return self._dialog_stability.stable_seconds(self.polled_at, self.rules.turn)

    @property
    def echo_pending(self) -> bool:
        """Whether a person pressed a key so lately that the screen may not show it yet."""
        return time.monotonic() - self.terminal.pressed_at < _ECHO_SECONDS

    def pump(self, timeout: timedelta) -> bool:
        """Take what the program wrote, answer what it asks. False at the terminal's end. Raises AgentError when it
        does not read the answers."""
        begun = time.monotonic()
        cost = begun - self._returned_at
        alive, got_data = self._read_chunk(timeout, KEY_TIMEOUT)
        if alive and got_data and cost > _SLOW_INSPECTION_SECONDS:
            end = begun + min(cost * _READ_TIME_RATIO, _MAX_READ_SECONDS)
            while alive and (left := end - time.monotonic()) > 0:
                alive, _ = self._read_chunk(timedelta(seconds=left), KEY_TIMEOUT)
        self._returned_at = time.monotonic()
        return alive

    def catch_up(self) -> bool:
        """Take what waits, without waiting. False at the terminal's end."""
        alive = True
        for _ in range(_MAX_CATCH_UP_READS):
            alive, got_data = self._read_chunk(timedelta(0), _QUERY_REPLY_TIMEOUT)
            if not alive or not got_data:
                break
        self._returned_at = time.monotonic()
        return alive

    def drain(self, seconds: float) -> None:
        """After an exit: what was still on its way, up to the terminal's end."""
        end = time.monotonic() + seconds
        with suppress(AgentError):
            while self.pump(timedelta(seconds=0.05)) and time.monotonic() < end:
                pass

    def _read_chunk(self, timeout: timedelta, patience: timedelta) -> tuple[bool, bool]:
        """(the terminal has not ended, something was there)."""
        begun = time.monotonic()
        data = self.terminal.read(_READ_SIZE, timeout)
        if data is None and time.monotonic() - begun > timeout.total_seconds() + _STALL_SECONDS:
            data = self.terminal.read(_READ_SIZE, PUMP_INTERVAL)  # who reads for us did not get the processor either
        self.polled_at = time.monotonic()
        if data is None:
            return True, False
        if not data:
            return False, False
        if self.terminal.dropped != self._lost:
            self._lost = self.terminal.dropped
            self.model.mark_gap()
        self.output_at = self.polled_at
        answers = self.model.feed(data, upto=self.terminal.position)
        if answers:
            self.terminal.write(answers, patience)
        return True, True

    def press(self, key: bytes) -> None:
        """Type a key. Raises AgentError."""
        self.terminal.write(key, KEY_TIMEOUT)
        self.key_at = time.monotonic()

    def write(self, data: bytes, timeout: timedelta, *, stop: Callable[[], bool]) -> None:
        """Type a text, in one piece. Raises AgentError; `stop` ends it at once."""
        self.terminal.write(data, timeout, stop=stop)
        self.key_at = time.monotonic()

    def capture(self) -> Screen:
        """The screen as it is."""
        return self.model.capture()

    def classify(self) -> ScreenClassification:
        """The judgement about it."""
        return classify_screen(self.capture(), self.rules.screen)
