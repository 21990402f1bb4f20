"""An immutable snapshot of a terminal's screen and scrollback."""

import unicodedata
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Screen:
    """The contents and state of a terminal screen.

    Attributes:
        lines: Visible lines from the top, without trailing whitespace.
        row: Cursor row, counted from 0.
        column: Cursor column, counted from 0.
        above: Bounded scrollback of the main screen, newest last.
        scrolled: Total lines scrolled off, which gives each line a stable absolute number.
        alternate: Whether the alternate screen, which has no scrollback, is active.
        damaged: Whether output was lost since the last full repaint. If so, lines may be missing or wrong.
    """

    lines: tuple[str, ...]
    columns: int
    row: int = 0
    column: int = 0
    above: tuple[str, ...] = ()
    scrolled: int = 0
    alternate: bool = False
    bracketed_paste: bool = False
    damaged: bool = False
    cursor_hidden: bool = False

    @property
    def text(self) -> str:
        """The visible lines, without the blank ones at the end."""
        return "\n".join(self.lines).rstrip()

    @property
    def last_nonblank_row(self) -> int:
        """Index of the last line that is not blank, -1 when all are."""
        return next((index for index in range(len(self.lines) - 1, -1, -1) if self.lines[index].strip()), -1)

    def lines_since(self, mark: int) -> tuple[str, ...]:
        """Return the retained lines from absolute line number `mark` onwards."""
        scrollback = min(max(self.scrolled - mark, 0), len(self.above))
        return (*self.above[len(self.above) - scrollback :], *self.lines[max(mark - self.scrolled, 0) :])


def fold_text(text: str) -> str:
    """Reduce text to case-folded NFKC letters and digits, so that comparisons ignore wrapping and decoration."""
    return "".join(char for char in unicodedata.normalize("NFKC", text).casefold() if char.isalnum())
