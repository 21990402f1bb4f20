"""`oah run attach` and `oah session attach`: show an agent's live terminal.

Escape sequences that change mouse, focus or paste modes are filtered out. A window smaller than the agent's screen
shows a cropped view without colours. In write mode, the agent's terminal is resized to fit the window. Ctrl-] detaches.
"""

import os
import signal
import sys
import termios
import threading
import time
import tty
from collections.abc import Callable, Generator
from contextlib import contextmanager

import click

from oah.cli.display.output import emit_json, format_cell, write_text
from oah.cli.errors import Exit, print_error
from oah.cli.server_access.connection import Connection, pass_connection
from oah.core.dialogue.frames import Frame, Note, Output, Snapshot
from oah.core.dialogue.terminal.escapes import EscapeFilter, ModeSet, toggles_alternate_screen
from oah.errors import OahError, Unavailable
lazy from oah.client import Client
lazy from oah.client.terminal import Terminal
lazy from oah.core import documents

DETACH = b"\x1d"
"""Ctrl-]."""
_INTERRUPT = b"\x03"
RECONNECT_SECONDS = 15.0
_REDRAW_SECONDS = 0.25
_DEFAULT_SIZE = 24, 80
"""Rows and columns to assume if the window size is unknown."""
_ENTER = "\x1b[?1049h\x1b[2J\x1b[H"
_LEAVE = "\x1b[?6l\x1b[4l\x1b[r\x1b[m\x1b[?7h\x1b[?25h\x1b[?1049l"
_RECONNECT_CODES, _NO_TERMINAL, _WRITER_PRESENT = (1001, 1006, 1012), 4404, 4409

_write_option = click.option(
    "--write", is_flag=True, help="Send your keystrokes to the agent. Only one viewer can write at a time."
)
_takeover_option = click.option(
    "--takeover", is_flag=True, help="With --write, take over from the current writer, who is notified."
)
_once_option = click.option("--once", is_flag=True, help="Print the current screen and exit.")
_json_option = click.option("--json", "as_json", is_flag=True, help="Print the current screen as JSON and exit.")


@click.command("attach")
@click.argument("run_id", metavar="RUN")
@_write_option
@_takeover_option
@_once_option
@_json_option
@pass_connection
@click.pass_context
def attach_run(
    ctx: click.Context,
    connection: Connection,
    /,
    run_id: str,
    *,
    write: bool,
    takeover: bool,
    once: bool,
    as_json: bool,
) -> None:
    """Attach to a run's terminal until the run ends.

    Press Ctrl-] to detach without stopping the run.
    """
    ctx.exit(_attach(connection.client, {"run_id": run_id}, write=write, takeover=takeover, once=once, as_json=as_json))


@click.command("attach")
@click.argument("session_id", metavar="SESSION")
@_write_option
@_takeover_option
@_once_option
@_json_option
@pass_connection
@click.pass_context
def attach_session(
    ctx: click.Context,
    connection: Connection,
    /,
    session_id: str,
    *,
    write: bool,
    takeover: bool,
    once: bool,
    as_json: bool,
) -> None:
    """Attach to a session's terminal across runs.

    Press Ctrl-] to detach.
    """
    target = {"session_id": session_id}
    ctx.exit(_attach(connection.client, target, write=write, takeover=takeover, once=once, as_json=as_json))


def _attach(client: Client, target: dict[str, str], *, write: bool, takeover: bool, once: bool, as_json: bool) -> Exit:
    if takeover and not write:
        raise click.UsageError("--takeover requires --write")
    if as_json or once or not sys.stdout.isatty():
        if write:
            raise click.UsageError("--write requires a terminal and cannot be used with --once or --json")
        _print_screen(client.screen(**target), as_json=as_json)
        return Exit.DONE
    viewer = Viewer(client, target, write=write, takeover=takeover)
    with _raw_terminal():
        code, reason = viewer.run()
    return _report_close(code, reason, viewer.status)


def _print_screen(shown: documents.Screen, *, as_json: bool) -> None:
    if as_json:
        emit_json(shown)
    else:
        write_text("\n".join(shown["lines"]).rstrip() + "\n")


def _report_close(code: int | None, reason: str, status: str | None) -> Exit:
    if code is None:
        click.echo("detached", err=True)
        return Exit.DONE
    if code == 1000 and status in (None, "completed"):
        click.echo(reason or "ended", err=True)
        return Exit.DONE
    print_error(reason or f"closed ({code})")
    known = {1000: Exit.FAILED, _NO_TERMINAL: Exit.NOT_FOUND, _WRITER_PRESENT: Exit.REFUSED}
    return known.get(code, Exit.UNAVAILABLE)


@contextmanager
def _raw_terminal() -> Generator[None]:
    """Switch to raw mode and the alternate screen, and restore both on exit."""
    stdin = sys.stdin.fileno() if sys.stdin.isatty() else None
    before = None if stdin is None else termios.tcgetattr(stdin)
    previous_handler = signal.signal(signal.SIGTERM, _raise_interrupt)
    try:
        if stdin is not None:
            tty.setraw(stdin)
        write_text(_ENTER)
        yield
    finally:
        signal.signal(signal.SIGTERM, previous_handler)
        write_text(_LEAVE)
        if stdin is not None and before is not None:
            termios.tcsetattr(stdin, termios.TCSADRAIN, before)


def _window_size() -> tuple[int, int]:
    """Query the window's rows and columns. LINES and COLUMNS are ignored because they go stale on resize."""
    try:
        found = os.get_terminal_size(sys.stdout.fileno())
    except OSError, ValueError:
        return _DEFAULT_SIZE
    return (found.lines, found.columns) if found.lines > 0 and found.columns > 0 else _DEFAULT_SIZE


def _raise_interrupt(number: int, frame: object) -> None:
    raise KeyboardInterrupt


class Viewer:
    """Display a remote terminal in the local one."""

    def __init__(self, client: Client, target: dict[str, str], *, write: bool, takeover: bool) -> None:
        self._client = client
        self._target = target
        self._write, self._takeover = write, takeover
        self.status: str | None = None
        """The run's final status, if it ended while attached."""
        self._detached = threading.Event()
        self._granted = False
        self._terminal: Terminal | None = None
        self._cleaner = EscapeFilter()
        self._offset = 0
        self._size = (0, 0)
        self._window = (0, 0)
        self._notice = "Ctrl-] detaches"
        self._drawn_at = 0.0
        self._dirty = False

    def run(self) -> tuple[int | None, str]:
        """Display the terminal, reconnecting across API restarts.

        Returns the close code and reason. The code is None if the user detached.
        """
        if sys.stdin.isatty():
            threading.Thread(target=self._read_keys, name="keys", daemon=True).start()
        lost_at: float | None = None
        while True:
            try:
                with self._client.attach(write=self._write, takeover=self._takeover, **self._target) as terminal:
                    lost_at = None
                    self._terminal, self._window, self._granted = terminal, (0, 0), False
                    code, reason = self._follow(terminal)
            except Unavailable as error:
                code, reason = _RECONNECT_CODES[0], error.message
            if code not in _RECONNECT_CODES:
                return code, reason
            lost_at = lost_at or time.monotonic()
            if time.monotonic() - lost_at > RECONNECT_SECONDS:
                return code, reason
            self._show_notice(f"{reason or 'connection lost'}; reconnecting")
            if self._detached.wait(0.5):
                return None, ""

    def _follow(self, terminal: Terminal) -> tuple[int | None, str]:
        while not self._detached.is_set():
            self._sync_window_size(terminal)
            frame = terminal.receive(timeout=0.1)
            if frame is not None:
                self._handle_frame(terminal, frame)
            elif terminal.code is not None:
                return terminal.code, terminal.reason
            if self._dirty and time.monotonic() - self._drawn_at >= _REDRAW_SECONDS:
                self._draw_cropped()
        return None, ""

    def _read_keys(self) -> None:
        """Forward keystrokes from a background thread. Without `--write`, keys can only detach."""
        while not self._detached.is_set():
            keys = os.read(sys.stdin.fileno(), 4096)
            before, found, _ = keys.partition(DETACH)
            if self._write and before and self._terminal is not None:
                try:
                    self._terminal.type(before)
                except OahError:
                    pass  # Input typed during a reconnect is dropped.
            if not keys or found or (not self._write and _INTERRUPT in keys):
                self._detached.set()

    # Rendering

    def _sync_window_size(self, terminal: Terminal) -> None:
        """Redraw if the window size changed, and resize the remote terminal if this viewer is the writer."""
        window = _window_size()
        if window == self._window:
            return
        first, self._window = self._window == (0, 0), window
        write_text("\x1b[m\x1b[2J")
        if self._granted:
            terminal.resize(rows=window[0], columns=window[1])
        if not first:
            terminal.ask()

    @property
    def _fits(self) -> bool:
        return self._size[0] <= self._window[0] and self._size[1] <= self._window[1]

    def _handle_frame(self, terminal: Terminal, frame: Frame) -> None:
        match frame:
            case Snapshot():
                self._cleaner, self._offset = EscapeFilter(), frame.offset
                self._paint(frame.paint, lambda: None)
            case Output():
                self._paint(frame.after(self._offset), terminal.ask)
            case Note():
                self._handle_note(terminal, frame)

    def _paint(self, data: bytes, on_screen_switch: Callable[[], None]) -> None:
        """Render output. Call `on_screen_switch` if the agent switches screens, since the other is not kept here."""
        pieces = self._cleaner.feed(data)
        if not self._fits:
            self._dirty = True
            return
        write_text("".join(piece for piece in pieces if isinstance(piece, str)))
        if any(isinstance(piece, ModeSet) and toggles_alternate_screen(piece) for piece in pieces):
            on_screen_switch()
        self._show_notice(self._notice)

    def _handle_note(self, terminal: Terminal, note: Note) -> None:
        data = note.data
        match note.type:
            case "size":
                self._size = int(data.get("rows", 0)), int(data.get("cols", 0))
                write_text("\x1b[m\x1b[r\x1b[2J")
                terminal.ask()
            case "end":
                self.status = data.get("status") or self.status
            case "writer":
                self._show_notice(
                    f"{format_cell(data['by'])} is typing; Ctrl-] detaches" if data.get("by") else "Ctrl-] detaches"
                )
            case "granted":
                self._granted = True
                terminal.resize(rows=self._window[0], columns=self._window[1])
            case "taken_over":
                self._write = self._granted = False
                self._show_notice(f"{format_cell(data.get('by'))} has taken over; Ctrl-] detaches")
            case "refused":
                self._show_notice(format_cell(data.get("message")))
            case "waiting":
                absent = f"no terminal yet ({format_cell(data.get('status'))})"
                reason = "asleep until you answer with `oah run input`" if data.get("asleep") else absent
                self._show_notice(f"{reason}; Ctrl-] detaches")
            case _:
                pass

    def _show_notice(self, text: str) -> None:
        """Show a notice on the window's last line, unless the agent's screen uses that line."""
        self._notice = text
        rows, columns = self._window
        if rows > self._size[0]:
            write_text(f"\x1b7\x1b[{rows};1H\x1b[0;7m{text[: columns - 1].ljust(columns - 1)}\x1b[m\x1b8")

    def _draw_cropped(self) -> None:
        """Draw the region of an oversized screen that contains the cursor."""
        self._dirty, self._drawn_at = False, time.monotonic()
        try:
            screen = self._client.screen(**self._target)
        except OahError:
            return
        rows, columns = self._window
        row, column = screen["cursor"]["row"], screen["cursor"]["column"]
        top, left = max(0, row - rows + 1), max(0, column - columns + 1)
        lines = [line[left : left + columns] for line in screen["lines"][top : top + rows]]
        painted = "".join(f"\x1b[{number};1H\x1b[2K{line}" for number, line in enumerate(lines, 1))
        write_text(f"\x1b[m{painted}\x1b[{row - top + 1};{column - left + 1}H")
