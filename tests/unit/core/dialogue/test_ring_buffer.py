"""Tests for the terminal output buffer and its wire frames."""

from hypothesis import given
from hypothesis import strategies as st

from oah.core.dialogue.frames import Note, Output, Snapshot, decoded, encoded, size_of
from oah.core.dialogue.input.draft import estimate_draft_length, submits_line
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


def test_frames_round_trip() -> None:
    for frame in (
        Snapshot(2**40, b"\x1b[2Jhello"),
        Output(0, b""),
        Output(17, b"\x00\xff"),
        Note("size", {"rows": 40, "cols": 100}),
    ):
        assert decoded(encoded(frame)) == frame


def test_invalid_frame_decodes_to_none() -> None:
    for message in (b"", b"S", b"X" + bytes(8), "", "[]", "{}", '{"type": 3}', "{" * 100_000, "nonsense"):
        assert decoded(message) is None


def test_output_after_a_snapshot_begins_at_its_offset() -> None:
    assert Output(10, b"abcdef").after(13) == b"def"
    assert Output(10, b"abcdef").after(4) == b"abcdef"
    assert Output(10, b"abcdef").after(99) == b""


def test_terminal_size_is_validated() -> None:
    assert size_of({"rows": 24, "cols": 80}) == (24, 80)
    for rows, columns in ((1, 80), (24, 9), (501, 80), (24, 1001), ("24", 80), (None, None)):
        assert size_of({"rows": rows, "cols": columns}) is None


def test_draft_length_tracks_typing_and_resets() -> None:
    draft = estimate_draft_length(0, b"rm -r")
    assert draft == 5
    assert estimate_draft_length(draft, b"f\x7f\x7f") == 4
    for end in (b"\r", b"\n", b"\x03", b"\x15"):
        assert estimate_draft_length(draft, end) == 0
    assert estimate_draft_length(0, b"\x7f") == 0


def test_only_enter_or_interrupt_counts_as_submission() -> None:
    assert all(submits_line(keys) for keys in (b"ls\r", b"\n", b"sleep 9\x03"))
    assert not any(submits_line(keys) for keys in (b"", b"rm -r", b"\x15", b"\x04", b"\x7f"))
