"""Tests for hiding run keys in terminal output."""

import pytest

from oah.core.dialogue.terminal.key_mask import RunKeyMask


@pytest.mark.parametrize("size", [1, 7, 64, 1000])
def test_keys_are_masked_wherever_the_stream_is_split(size: int) -> None:
    line = b"KEY=oahr.run_01abc.12.%sface oahr.txt 0123abcd\r\n"
    stream, mask = line % (b"0f" * 32) * 3, RunKeyMask()
    chunks = [mask.feed(stream[start : start + size]) for start in range(0, len(stream), size)]
    assert b"".join(chunks) == line % (b"*" * 64) * 3
