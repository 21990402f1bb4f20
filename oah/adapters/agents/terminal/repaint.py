"""Serialise the main and alternate screens as escape sequences, including colours, margins, modes and the cursor."""

from collections.abc import Mapping
from typing import Any

from pyte import graphics
from pyte import modes as pyte_modes

_FORWARDED_MODES = (1, 1000, 1002, 1003, 1004, 1005, 1006, 1007, 2004)
"""Private modes that do not affect rendering. A viewer strips those that control its own mouse and paste handling."""
_FOREGROUND = {name: code for table in (graphics.FG_ANSI, graphics.FG_AIXTERM) for code, name in table.items()}
_BACKGROUND = {name: code for table in (graphics.BG_ANSI, graphics.BG_AIXTERM) for code, name in table.items()}
_FLAGS = {"bold": "1", "italics": "3", "underscore": "4", "blink": "5", "reverse": "7", "strikethrough": "9"}


def paint(main: Any, alternate: Any, *, on_other: bool, modes: Mapping[int, bool]) -> bytes:
    """Return the bytes that reproduce the given pyte screens on another terminal."""
    parts = ["\x1b[?1049l", _render_grid(main)]
    if on_other:
        parts += ["\x1b[?1049h", _render_grid(alternate)]
    parts += [f"\x1b[?{mode}{'h' if modes.get(mode) else 'l'}" for mode in _FORWARDED_MODES]
    return "".join(parts).encode("utf-8", "replace")


def _render_grid(grid: Any) -> str:
    parts = ["\x1b[?6l\x1b[?7h\x1b[4l\x1b[r\x1b[m\x1b[2J"]
    style = ""
    for row in range(grid.lines):
        text, style = _render_row(grid, row, style)
        if text:
            parts.append(f"\x1b[{row + 1};1H{text}")
    parts.append(_render_cursor(grid))
    return "".join(parts)


def _render_row(grid: Any, row: int, style: str) -> tuple[str, str]:
    """Return the row's text with escape sequences, and the style in effect after it."""
    cells = grid.buffer[row]
    last = max(
        (column for column, cell in cells.items() if cell != grid.default_char and column < grid.columns), default=-1
    )
    parts = []
    for column in range(last + 1):
        cell = cells[column]
        wanted = _sgr_parameters(cell)
        if wanted != style:
            parts.append(f"\x1b[{wanted}m")
            style = wanted
        parts.append(cell.data)
    return "".join(parts), style


def _sgr_parameters(cell: Any) -> str:
    codes = ["0", *(code for flag, code in _FLAGS.items() if getattr(cell, flag))]
    codes += _colour(cell.fg, _FOREGROUND, "38") + _colour(cell.bg, _BACKGROUND, "48")
    return ";".join(codes) if len(codes) > 1 else ""


def _colour(name: str, table: Mapping[str, int], kind: str) -> list[str]:
    if name == "default":
        return []
    if name in table:
        return [str(table[name])]
    try:
        red, green, blue = bytes.fromhex(name)
    except ValueError:
        return []
    return [kind, "2", str(red), str(green), str(blue)]


def _render_cursor(grid: Any) -> str:
    """Render the margins, display modes and cursor position, including a pending wrap at the end of a full line."""
    row, column = grid.cursor.y, grid.cursor.x
    top = 0
    parts = []
    if grid.margins is not None:
        parts.append(f"\x1b[{grid.margins.top + 1};{grid.margins.bottom + 1}r")
    if pyte_modes.DECOM in grid.mode:
        top = grid.margins.top if grid.margins is not None else 0
        parts.append("\x1b[?6h")
    if column >= grid.columns:
        start = grid.columns if grid.buffer[row][grid.columns - 1].data else grid.columns - 1  # A wide character.
        cell = grid.buffer[row][start - 1]
        parts.append(f"\x1b[{row - top + 1};{start}H\x1b[{_sgr_parameters(cell)}m{cell.data}")
    else:
        parts.append(f"\x1b[{row - top + 1};{column + 1}H")
    parts.append(f"\x1b[{_sgr_parameters(grid.cursor.attrs)}m")
    parts += [] if pyte_modes.DECAWM in grid.mode else ["\x1b[?7l"]
    parts += ["\x1b[4h"] if pyte_modes.IRM in grid.mode else []
    parts.append("\x1b[?25l" if grid.cursor.hidden else "\x1b[?25h")
    return "".join(parts)
