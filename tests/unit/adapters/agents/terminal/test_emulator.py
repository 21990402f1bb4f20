"""Tests for terminal screen emulation and its resource bounds."""

import resource

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.adapters.agents.terminal.emulator import MAX_PENDING_CHARACTERS, ScreenEmulator
from oah.core.dialogue.terminal.screen import Screen, fold_text
from tests.support.examples import examples


def render_screen(data: bytes, *, piece: int = 1 << 20, rows: int = 6, columns: int = 20) -> Screen:
    model = ScreenEmulator(rows=rows, columns=columns)
    for at in range(0, len(data), piece):
        model.feed(data[at : at + piece])
    return model.capture()


def test_lines_cursor_and_scrollback_are_tracked() -> None:
    screen = render_screen("".join(f"line {n}\r\n" for n in range(10)).encode())
    assert screen.lines == ("line 5", "line 6", "line 7", "line 8", "line 9", "")
    assert screen.above == tuple(f"line {n}" for n in range(5))
    assert (screen.row, screen.column, screen.scrolled) == (5, 0, 5)
    assert screen.lines_since(3) == ("line 3", "line 4", *screen.lines)
    assert screen.lines_since(7) == ("line 7", "line 8", "line 9", "")


def test_leaving_alternate_screen_restores_main_screen() -> None:
    screen = render_screen(b"before\x1b[?1049h\x1b[Hon the other")
    assert (screen.alternate, screen.lines[0]) == (True, "on the other")
    screen = render_screen(b"before\x1b[?1049h\x1b[Hon the other\x1b[?1049l after")
    assert (screen.alternate, screen.lines[0]) == (False, "before after")


def test_alternate_screen_has_no_scrollback() -> None:
    screen = render_screen(b"\x1b[?1049h" + b"x\r\n" * 50)
    assert (screen.above, screen.scrolled) == ((), 0)


@examples(100)
@given(st.text(alphabet="aé漢字🙂한 ", min_size=1, max_size=40), st.integers(1, 7))
def test_wide_characters_whole_or_byte_by_byte(text: str, piece: int) -> None:
    data = text.encode()
    screen = render_screen(data, piece=piece, columns=200)
    assert screen == render_screen(data, columns=200)
    assert screen.lines[0] == text.rstrip()


def test_zero_width_characters_do_not_hide_text() -> None:
    screen = render_screen("a\u200bb\ufeffc\u2764\ufe0fd\u202ee\u0301f".encode())
    assert screen.lines[0] == "abc\u2764d\u00e9f"


@pytest.mark.parametrize("marks", ["\u0301", "\u0301\u0316"])
def test_combining_character_flood_is_not_quadratic(marks: str) -> None:
    """A quadratic scan would take hours, and reach the time limit of every test."""
    screen = render_screen(("e" + marks * 100_000).encode() + b"x", piece=100)
    assert screen.lines[0].endswith("x") and len(screen.lines[0]) < 20


def test_cursor_report_accounts_for_wide_characters() -> None:
    model = ScreenEmulator(rows=6, columns=20)
    assert model.feed("漢字\x1b[6n".encode()) == b"\x1b[1;5R"
    assert model.feed(b"ab\x1b[6") == b""
    assert model.feed(b"n") == b"\x1b[1;7R"


def test_resize_updates_screen_and_size_report() -> None:
    model = ScreenEmulator(rows=6, columns=20)
    model.feed(b"x" * 25)
    model.resize(rows=10, columns=40)
    assert model.feed(b"\x1b[18t") == b"\x1b[8;10;40t"
    screen = model.capture()
    assert (len(screen.lines), screen.columns) == (10, 40)


def test_reducing_height_preserves_content() -> None:
    model = ScreenEmulator(rows=10, columns=20)
    model.feed(b"one\r\ntwo")
    model.resize(rows=4, columns=10)
    assert (model.capture().lines, model.capture().row) == (("one", "two", "", ""), 1)
    model.feed(b"\r\nthree\r\nfour")
    model.resize(rows=2, columns=10)
    assert (model.capture().lines, model.capture().above) == (("three", "four"), ("one", "two"))
    assert model.feed(b"\x1b[6n") == b"\x1b[2;5R"


def test_bracketed_paste_mode_is_tracked() -> None:
    assert render_screen(b"\x1b[?2004h").bracketed_paste
    assert not render_screen(b"\x1b[?2004h\x1b[?2004l").bracketed_paste


@pytest.mark.parametrize("piece", [4096, 65536])
def test_output_flood_renders_only_its_tail(piece: int) -> None:
    """The 10 MB of unread output is sanitized and scanned for terminal queries, but not rendered."""
    model = ScreenEmulator(rows=40, columns=100)
    data = (b"0123456789abcdef" * 6 + b"\r\n") * (piece // 98 + 1)
    model.feed(data)
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    for _ in range(10_000_000 // len(data)):
        model.feed(data)
    screen = model.capture()
    assert 0 < screen.scrolled <= MAX_PENDING_CHARACTERS // 98
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < 30_000
    assert screen.damaged
    assert screen.lines[10] == "0123456789abcdef" * 6
    model.feed(b"\x1b[2J\x1b[Hwhole again")
    assert (model.capture().lines[0], model.capture().damaged) == ("whole again", False)


def test_rendering_continues_after_dropped_output() -> None:
    model = ScreenEmulator(rows=6, columns=20)
    model.feed(b"before\x1b[38;5")
    model.mark_gap()
    model.feed(b";1mafter")
    assert model.capture().damaged
    assert "after" in model.capture().text


@examples(300)
@given(st.binary(max_size=200), st.integers(1, 9))
def test_arbitrary_output_does_not_raise(data: bytes, piece: int) -> None:
    model = ScreenEmulator(rows=6, columns=20)
    for at in range(0, len(data), piece):
        model.feed(b"\x1b[" + data[at : at + piece])
    assert len(model.capture().lines) == 6


def test_unchanged_screen_is_cached() -> None:
    model = ScreenEmulator(rows=40, columns=100)
    model.feed(b"x")
    assert model.capture() is model.capture()
    first = model.capture()
    model.feed(b"y")
    assert model.capture() is not first


def test_folding_normalizes_text_and_drops_decoration() -> None:
    assert fold_text("│ Ｈello,\n  Wörld! │ ﬁne ─── 漢字") == "hellowörldfine漢字"


def test_box_drawing_wraps_and_combines_like_ascii():
    screen = render_screen(("╭" + "─" * 11 + "é\x1b[1m\u0316漢│").encode(), columns=10)
    assert (screen.lines[0], screen.lines[1], screen.column) == ("╭─────────", "──é\u0316漢│", 6)
