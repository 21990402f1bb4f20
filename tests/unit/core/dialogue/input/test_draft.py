"""Test the tracking of text that a viewer has typed but not submitted."""

from oah.core.dialogue.input.draft import estimate_draft_length, submits_line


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
