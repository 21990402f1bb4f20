"""Handle a script that blocks on its terminal: tell the user, and send end-of-file if no input arrives."""

import time
from contextlib import suppress
from datetime import timedelta

from oah.adapters.agents.drivers.output_collector import OutputCollector
from oah.adapters.agents.terminal.io import PtyTerminal
from oah.errors import AgentError
from oah.ports.agent import TurnControl

HINT_SECONDS = 10.0
"""Time for which a script must be silent and blocked before the hint appears."""
POLL_SECONDS = 1.0
_EOF_KEY = b"\x04"
_KEY_TIMEOUT = timedelta(seconds=0.5)


class BlockedInput:
    """Watches one turn. Its notices go to the live output and are not part of the result."""

    def __init__(
        self,
        terminal: PtyTerminal,
        collector: OutputCollector,
        control: TurnControl,
        *,
        steer_session: str | None,
        eof_after: timedelta | None,
    ) -> None:
        """Start watching. `steer_session` is the session's ID if its profile supports steering."""
        self._terminal = terminal
        self._collector = collector
        self._control = control
        self._command = f"oah run steer {steer_session} TEXT" if steer_session else "oah run attach --write RUN"
        self._eof_after = eof_after
        self._position = terminal.position
        self._written = terminal.bytes_written
        self._blocked_at = time.monotonic()
        self._poll_at = self._blocked_at + POLL_SECONDS
        self._hinted = self._sent_eof = False

    def poll(self) -> None:
        """Show the hint or send end-of-file, if either is due."""
        now = time.monotonic()
        if now < self._poll_at:
            return
        self._poll_at = now + POLL_SECONDS
        if self._terminal.bytes_written != self._written:  # A run that has received input may get more at any time.
            self._eof_after = None
        # In raw mode, end-of-file would answer a "press any key" prompt. The mode is read first, because it changes
        # back when the reader exits.
        reads_lines = self._terminal.is_canonical()
        # Output is compared last, because an interpreter prints its end marker before it reads the next command.
        if not self._terminal.has_blocked_reader() or self._terminal.has_output_after(self._position):
            self._position, self._blocked_at = self._terminal.position, now
            return
        waited, limit = now - self._blocked_at, self._eof_after
        if waited >= HINT_SECONDS and not self._hinted:
            self._hint()
        if reads_lines and limit is not None and (self._sent_eof or waited >= limit.total_seconds()):
            self._end_input(limit)

    def _hint(self) -> None:
        silence = timedelta(seconds=HINT_SECONDS)
        idle = self._control.idle_for(silence)
        self._hinted = idle is not None
        if idle is not None and idle >= silence:  # Otherwise the run has announced its question.
            self._notify(f"the program is waiting for input; send it with `{self._command}`, or cancel the run")

    def _end_input(self, limit: timedelta) -> None:
        if not self._terminal.is_canonical():
            return
        idle = self._control.idle_for(limit)
        if idle is None:
            return
        if idle < limit:  # The run has announced a wait for input, or reported progress.
            self._blocked_at, self._sent_eof = time.monotonic(), False
            return
        if not self._sent_eof:
            self._notify(f"no input for {limit.total_seconds():g} s, sending end-of-file; set --timeout to wait longer")
        self._sent_eof = True
        self._written += len(_EOF_KEY)
        with suppress(AgentError):
            self._terminal.write(_EOF_KEY, _KEY_TIMEOUT)

    def _notify(self, text: str) -> None:
        self._collector.append_progress(f"\n[oah: {text}]\n")
