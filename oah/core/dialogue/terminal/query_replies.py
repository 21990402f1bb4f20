"""Build replies to terminal queries.

A program whose queries go unanswered may start late or exit. Advertising an unsupported feature would make it emit
sequences that the emulator cannot handle. The replies therefore describe a plain 256-colour xterm and nothing more.
A reply never contains text that the program chose.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from oah.core.dialogue.terminal.escapes import Query, QueryKind

CELL_WIDTH, CELL_HEIGHT = 8, 16
"""Cell size in pixels, reported in reply to pixel size queries."""

FOREGROUND, BACKGROUND = "rgb:d0d0/d0d0/d0d0", "rgb:1010/1010/1010"
"""Light text on a dark background, so that programs pick their dark theme."""


@dataclass(frozen=True, slots=True)
class TerminalState:
    """Terminal state that a program can query.

    `row` and `column` are the 1-based cursor position. `modes` holds the private modes whose state is known.
    """

    rows: int
    columns: int
    row: int
    column: int
    modes: Mapping[int, bool] = frozendict()


def reply_to_query(query: Query, terminal: TerminalState) -> bytes:
    """Return the reply to a query, or empty bytes if a plain terminal would not reply."""
    return _REPLY_BUILDERS[query.kind](query.argument, terminal).encode("ascii")


def _report_mode(argument: str, terminal: TerminalState) -> str:
    state = terminal.modes.get(int(argument))
    return f"\x1b[?{int(argument)};{0 if state is None else 1 if state else 2}$y"


def _report_colour(argument: str, _: TerminalState) -> str:
    value = {"10": FOREGROUND, "11": BACKGROUND, "12": FOREGROUND}.get(argument)
    return "" if value is None else f"\x1b]{argument};{value}\x1b\\"


_REPLY_BUILDERS: Mapping[QueryKind, Callable[[str, TerminalState], str]] = {
    QueryKind.STATUS: lambda _, t: "\x1b[0n",
    QueryKind.CURSOR: lambda _, t: f"\x1b[{t.row};{t.column}R",
    QueryKind.CURSOR_EXTENDED: lambda _, t: f"\x1b[?{t.row};{t.column};1R",
    QueryKind.DEVICE: lambda _, t: "\x1b[?62;22c",
    QueryKind.DEVICE_SECONDARY: lambda _, t: "\x1b[>41;0;0c",
    QueryKind.VERSION: lambda _, t: "\x1bP>|OAH\x1b\\",
    QueryKind.KEYBOARD: lambda _, t: "\x1b[?0u",
    QueryKind.MODE: _report_mode,
    QueryKind.MODE_ANSI: lambda a, t: f"\x1b[{int(a)};0$y",
    QueryKind.COLOUR: _report_colour,
    QueryKind.PALETTE: lambda _, t: "",
    QueryKind.SIZE_CELLS: lambda _, t: f"\x1b[8;{t.rows};{t.columns}t",
    QueryKind.SIZE_PIXELS: lambda _, t: f"\x1b[4;{t.rows * CELL_HEIGHT};{t.columns * CELL_WIDTH}t",
    QueryKind.SETTING: lambda _, t: "\x1bP0$r\x1b\\",
    QueryKind.CAPABILITY: lambda _, t: "\x1bP0+r\x1b\\",
}
