"""Tests for converting terminal output to plain text."""

from hypothesis import given
from hypothesis import strategies as st

from oah.core.dialogue.terminal.text import BoundedOutput, StreamCleaner, strip_escapes, truncate_middle


def test_escapes_controls_and_line_ends() -> None:
    assert strip_escapes("\x1b[31mred\x1b[0m\r\n\x1b]0;title\x07plain\x1b(B\x07\r\n") == "red\nplain\n"
    assert strip_escapes("\x1bPdevice string\x1b\\after") == "after"
    assert strip_escapes("tab\there") == "tab\there"
    assert strip_escapes("ab\x08c") == "ac"


def test_carriage_return_discards_overwritten_text() -> None:
    assert strip_escapes("10%\r20%\r100%\r\ndone\r\n") == "100%\ndone\n"
    assert strip_escapes("keep\r\r\nnext") == "keep\nnext"
    assert strip_escapes("kept\r") == "kept"


def test_a_long_line_and_many_escapes_are_stripped() -> None:
    """At these sizes, a quadratic scan would exceed the test's timeout."""
    assert len(strip_escapes("x" * 2_000_000 + "\r")) == 2_000_000
    assert strip_escapes("\x1b" * 500_000) == ""
    assert strip_escapes("\x1b]" * 500_000) == ""
    assert "\x1b" not in StreamCleaner().feed("\x1b[" + "1;" * 500_000)


@given(st.text(alphabet="ab\x1b[;m]0\x07\r\n\x08P\\", max_size=60))
def test_stripped_text_has_no_control_characters(text: str) -> None:
    clean = strip_escapes(text)
    assert not set(clean) & {"\x1b", "\x07", "\r", "\x08"}


@given(
    st.lists(st.sampled_from(["a", "\x1b[1m", "\x1b]0;t\x07", "\r\n", "é", "\x1b[0", "m"]), max_size=20),
    st.integers(1, 5),
)
def test_live_text_is_independent_of_chunk_boundaries(parts: list[str], size: int) -> None:
    text = "".join(parts) + "\n."
    whole, pieces = StreamCleaner(), StreamCleaner()
    cut = "".join(pieces.feed(text[start : start + size]) for start in range(0, len(text), size))
    assert cut == whole.feed(text)


def test_long_output_keeps_head_tail_and_truncation_notice() -> None:
    answer = BoundedOutput(1000)
    for number in range(100_000):
        answer.feed(f"{number}\r\n")
    text = answer.text()
    assert len(text.encode()) <= 1000
    assert text.startswith("0\n1\n2\n")
    assert text.endswith("\n99999\n")
    assert "left out" in text
    assert not answer.is_complete


def test_short_output_is_not_truncated() -> None:
    answer = BoundedOutput(1000)
    answer.feed("one\r\n")
    answer.feed("two")
    assert answer.text() == "one\ntwo"
    assert answer.is_complete


def test_byte_limit_does_not_split_characters() -> None:
    text = truncate_middle("☃" * 1000, limit=500)
    assert len(text.encode()) <= 500
    assert "\ufffd" not in text
    assert truncate_middle("short", "tail", limit=500) == "shorttail"
