"""The emulator's shortcut for ASCII text draws exactly what pyte draws."""

import pyte
from hypothesis import example, given
from hypothesis import strategies as st

from oah.adapters.agents.terminal.emulator import _Grid

CONTROLS = ["\r", "\n", "\b", "\t", "漢", "\x1b7", "\x1b8"] + [
    f"\x1b[{each}" for each in ("31m", "0m", "4h", "4l", "?7h", "?7l", "H", "2;7H", "2;3r", "K")
]


class Reference(pyte.Screen):
    def restore_cursor(self):
        """Like xterm and the emulator, keep the saved cursor."""
        super().restore_cursor()
        self.save_cursor()


@example(["\x1b8", "\x1b[2;3r", "\x1b8"])
@given(st.lists(st.sampled_from(CONTROLS) | st.text("ab ~", max_size=20), max_size=30))
def test_cells_and_cursor_match_pyte(pieces):
    def draw(screen):
        pyte.Stream(screen).feed("".join(pieces))
        return screen.cursor.x, screen.cursor.y, [screen.buffer[y][x] for y in range(4) for x in range(8)]

    assert draw(_Grid(8, 4, None)) == draw(Reference(8, 4))
