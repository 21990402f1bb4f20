"""Tell the user when a script has stopped to read from its terminal, since it would otherwise seem to hang."""

from __future__ import annotations

import time

from oah.adapters.pty.drivers.output_collector import OutputCollector
from oah.adapters.pty.terminal.io import PtyTerminal

QUIET_SECONDS = 10.0
"""Time without output before the terminal is checked for a blocked reader."""


class InputHint:
    """Adds a hint to a turn's live output, at most once. The result is not affected."""

    def __init__(self, terminal: PtyTerminal, collector: OutputCollector, *, steer_session: str | None) -> None:
        """Start watching. `steer_session` is the session's ID if its profile supports steering."""
        self._terminal = terminal
        self._collector = collector
        self._command = f"oah run steer {steer_session} TEXT" if steer_session else "oah run attach --write RUN"
        self._position = terminal.position
        self._check_at = time.monotonic() + QUIET_SECONDS

    def poll(self) -> None:
        """Show the hint if the program is silent and waiting for input."""
        now = time.monotonic()
        if now < self._check_at:
            return
        silent = self._position == self._terminal.position
        self._position, self._check_at = self._terminal.position, now + QUIET_SECONDS
        if silent and self._terminal.has_blocked_reader():
            self._check_at = float("inf")
            self._collector.append_progress(
                f"\n[oah: the program is waiting for input; send it with `{self._command}`, or cancel the run]\n"
            )
