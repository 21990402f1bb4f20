"""Test the wire frames of a live terminal."""

from oah.core.dialogue.frames import Note, Output, Snapshot, decoded, encoded, size_of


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
