"""Tests for parsing terminal output into text, mode changes and queries."""

import itertools
import re

import pyte
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.dialogue.terminal.escapes import MAX_QUERY_LENGTH, EscapeFilter, ModeSet, Query, QueryKind, TerminalToken
from oah.core.dialogue.terminal.query_replies import TerminalState, reply_to_query
from tests.support.examples import examples

NASTY = (
    b"\x1b\x1b\x1b[]P_^X;:?>=<0123456789ABCHJKLMPXcdefghlmnrqtu$+! "
    b"\x07\x08\x9b\x9c\\\r\n\x0e\x0fabc\xc3\xa9\xf0\x9f\x98\x80\x00\x18\x1a\x7f"
)
noise = st.lists(st.sampled_from([bytes([byte]) for byte in NASTY]), max_size=60).map(b"".join) | st.binary(max_size=80)
cuts = st.lists(st.integers(0, 80), max_size=6)


def parse_chunks(data: bytes, *at: int) -> list[TerminalToken]:
    """Parse the data split at the given offsets, merging adjacent text."""
    cleaner, pieces = EscapeFilter(), []
    edges = [0, *sorted(set(at)), len(data)]
    for begin, end in itertools.pairwise(edges):
        pieces.extend(cleaner.feed(data[begin:end]))
    joined: list[TerminalToken] = []
    for piece in pieces:
        if joined and isinstance(piece, str) and isinstance(joined[-1], str):
            joined[-1] += piece
        else:
            joined.append(piece)
    return joined


def text(data: bytes) -> str:
    return "".join(piece for piece in parse_chunks(data) if isinstance(piece, str))


@examples(600)
@given(noise, cuts)
def test_parsing_is_independent_of_chunk_boundaries(data: bytes, at: list[int]) -> None:
    assert parse_chunks(data, *at) == parse_chunks(data)


_WHITELIST = re.compile(
    r"\x1b(?:[DEMH78c]|\[[0-9;]*[@ABCDEFGLMPSTXZabdegHfrJKm]|\[\?[0-9;]*[hl]|\[4[hl])|[\x07-\x0d]|[^\x00-\x1f\x7f-\x9f]"
)


@examples(600)
@given(noise)
def test_output_is_allowlisted_and_safe_for_emulator(data: bytes) -> None:
    clean = text(data)
    assert "".join(_WHITELIST.findall(clean)) == clean
    screen = pyte.Screen(20, 6)
    pyte.Stream(screen).feed(clean)


@examples(200)
@given(st.text(alphabet=st.characters(blacklist_categories=["Cc", "Cs"]), max_size=40), cuts)
def test_multibyte_characters_survive_chunking(raw_text: str, at: list[int]) -> None:
    assert "".join(str(piece) for piece in parse_chunks(raw_text.encode(), *at)) == raw_text


@pytest.mark.parametrize(
    ("sequence", "query"),
    [
        (b"\x1b[6n", Query(QueryKind.CURSOR)),
        (b"\x1b[?6n", Query(QueryKind.CURSOR_EXTENDED)),
        (b"\x1b[5n", Query(QueryKind.STATUS)),
        (b"\x1b[c", Query(QueryKind.DEVICE)),
        (b"\x1b[0c", Query(QueryKind.DEVICE)),
        (b"\x1b[>c", Query(QueryKind.DEVICE_SECONDARY)),
        (b"\x1b[>0q", Query(QueryKind.VERSION)),
        (b"\x1b[?u", Query(QueryKind.KEYBOARD)),
        (b"\x1b[?2026$p", Query(QueryKind.MODE, "2026")),
        (b"\x1b]11;?\x1b\\", Query(QueryKind.COLOUR, "11")),
        (b"\x1b]10;?\x07", Query(QueryKind.COLOUR, "10")),
        (b"\x1b]4;7;?\x07", Query(QueryKind.PALETTE, "7")),
        (b"\x1b[18t", Query(QueryKind.SIZE_CELLS)),
        (b"\x1bP+q544e\x1b\\", Query(QueryKind.CAPABILITY, "544e")),
        (b"\x1bP$qm\x1b\\", Query(QueryKind.SETTING, "m")),
    ],
)
def test_query_is_parsed_byte_by_byte(sequence: bytes, query: Query) -> None:
    data = b"before" + sequence + b"after"
    assert parse_chunks(data, *range(len(data))) == ["before", query, "after"]
    assert isinstance(reply_to_query(query, TerminalState(40, 100, 3, 7)), bytes)


def test_query_replies_report_cursor_size_and_modes() -> None:
    terminal = TerminalState(40, 100, 3, 7, {2004: True, 25: False})
    assert reply_to_query(Query(QueryKind.CURSOR), terminal) == b"\x1b[3;7R"
    assert reply_to_query(Query(QueryKind.SIZE_CELLS), terminal) == b"\x1b[8;40;100t"
    assert reply_to_query(Query(QueryKind.MODE, "2004"), terminal) == b"\x1b[?2004;1$y"
    assert reply_to_query(Query(QueryKind.MODE, "25"), terminal) == b"\x1b[?25;2$y"
    assert reply_to_query(Query(QueryKind.MODE, "1"), terminal) == b"\x1b[?1;0$y"


def test_query_replies_never_echo_program_input() -> None:
    """Echoed arguments would let a program inject keystrokes through its terminal."""
    for ask in QueryKind:
        argument = "5" if ask in (QueryKind.MODE, QueryKind.MODE_ANSI) else "rm -rf x\r"
        raw_text = reply_to_query(Query(ask, argument), TerminalState(40, 100, 1, 1))
        assert b"rm" not in raw_text
        assert b"\r" not in raw_text
        assert b"\n" not in raw_text


def test_modes_and_titles_are_not_drawn() -> None:
    assert parse_chunks(b"\x1b[?1049h\x1b]0;title\x07x\x1b[?2004;25l") == [
        ModeSet((1049,), True),
        "x\x1b[?25l",
        ModeSet((2004, 25), False),
    ]
    assert text(b"a\x1b[<1u\x1b[=1;1u\x1b[>4;?mb\x1b%Gc\x1b(0d") == "abcd"


def test_colours_with_sub_parameters_become_plain_ones() -> None:
    assert text(b"\x1b[38:2::1:2:3m\x1b[4:3m\x1b[48:5:9m\x1b[m") == "\x1b[38;2;1;2;3m\x1b[4m\x1b[48;5;9m\x1b[0m"


def test_dropped_attribute_does_not_reset_the_others():
    assert text(b"\x1b[1ma\x1b[58:5:1mb") == "\x1b[1mab"


def test_unterminated_control_string_uses_bounded_memory() -> None:
    cleaner = EscapeFilter()
    cleaner.feed(b"\x1b]52;c;")
    for _ in range(200):
        assert cleaner.feed(b"A" * 65536) == []
    assert len(cleaner._buffer) <= MAX_QUERY_LENGTH + 1
    assert cleaner.feed(b"\x07seen") == ["seen"]
