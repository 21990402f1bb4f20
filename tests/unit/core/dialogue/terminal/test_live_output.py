"""Test how live output is cleaned and shortened."""

import pytest

from oah.core.dialogue.terminal.live_output import LIMIT_NOTICE, LiveOutputLimiter
from oah.core.dialogue.terminal.text import LineCleaner, format_gap


@pytest.mark.parametrize("size", [1, 2, 3, 5, 100])
def test_cleaning_does_not_depend_on_chunk_boundaries(size: int) -> None:
    raw, cleaner = "\x1b[1;31mred\x1b[0m\r\n10%\r100%\r\nab\x08c\x1b]0;two\nlines\x07end", LineCleaner()
    cleaned = "".join(cleaner.feed(raw[start : start + size]) for start in range(0, len(raw), size))
    assert cleaned + cleaner.finish() == "red\n100%\nacend"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("one\ntwo\n", "one\ntwo\n"),
        ("one\ntwo\nthree\n", f"one\ntwo\n{LIMIT_NOTICE}three\n"),
        ("one\ntwo\nthree\nfour\nfive\n", f"one\ntwo\n{LIMIT_NOTICE}{format_gap(11)}five\n"),
        ("☃☃☃☃", f"☃☃☃{LIMIT_NOTICE}☃"),
    ],
)
def test_live_output_shows_head_notice_and_tail(text: str, shown: str) -> None:
    limiter = LiveOutputLimiter(head_bytes=10, tail_bytes=8)
    assert limiter.feed(text) + limiter.finish() == shown
