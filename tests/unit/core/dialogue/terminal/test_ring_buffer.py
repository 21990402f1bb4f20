"""Test the buffer of terminal output."""

from hypothesis import given
from hypothesis import strategies as st

from oah.core.dialogue.terminal.ring_buffer import RingBuffer

pieces = st.lists(st.binary(min_size=1, max_size=40), max_size=40)


@given(pieces, st.integers(1, 64), st.integers(0, 1000))
def test_read_returns_bytes_by_offset_or_none_if_evicted(written: list[bytes], keep: int, start: int) -> None:
    tape = RingBuffer(keep=keep, start=start)
    for piece in written:
        tape.append(piece)
    whole = b"".join(written)
    assert tape.end == start + len(whole)
    assert tape.end - tape.start <= 2 * keep + 0 or len(whole) <= 2 * keep
    assert tape.end - tape.start >= min(len(whole), keep)
    for offset in range(start, tape.end + 1):
        found = tape.read(offset, 7)
        assert found == (whole[offset - start :][:7] if offset >= tape.start else None)
    assert tape.read(tape.end + 1, 1) is None


@given(pieces, st.randoms(use_true_random=False))
def test_overlapping_writes_are_deduplicated(written: list[bytes], chance) -> None:
    whole = b"".join(written)
    tape = RingBuffer(keep=10_000)
    at = 0
    while at < len(whole):
        begin = chance.randint(0, at)
        end = chance.randint(begin, len(whole))
        assert tape.write_at(begin, whole[begin:end])
        at = max(at, end)
        assert tape.read(0, 10_000) == whole[:at]


def test_gap_resets_buffer() -> None:
    tape = RingBuffer(keep=100)
    tape.append(b"abc")
    assert not tape.write_at(10, b"xyz")
    assert (tape.start, tape.end, tape.read(10, 9)) == (10, 13, b"xyz")
