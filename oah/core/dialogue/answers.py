"""What a terminal answers to what a program asks it. Pure: the bytes follow from the question and the screen.

A program that asks and hears nothing starts late or gives up; one that hears of abilities that nobody here has sends
sequences for them. So the answers describe a plain xterm with 256 colours, and say "no" to everything else.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from oah.core.dialogue.escapes import Query, QueryKind

CELL_WIDTH, CELL_HEIGHT = 8, 16
"""Pixels of a cell, for programs that ask for the size in pixels."""

FOREGROUND, BACKGROUND = "rgb:d0d0/d0d0/d0d0", "rgb:1010/1010/1010"
"""Light on dark: programs that choose colours by the background choose those of a dark one."""


@dataclass(frozen=True, slots=True)
class TerminalState:
    """What of a screen is asked for. `row` and `column` count from 1; `modes`: private modes known to be on or off."""

    rows: int
    columns: int
    row: int
    column: int
    modes: Mapping[int, bool] = field(default_factory=dict)


def reply_to_query(query: Query, terminal: TerminalState) -> bytes:
    """The answer; empty where a plain terminal says nothing."""
    return _REPLY_BUILDERS[query.ask](query.argument, terminal).encode("ascii")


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
