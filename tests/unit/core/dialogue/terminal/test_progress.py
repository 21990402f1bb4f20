"""Test which terminal output counts as progress."""

import pytest

from oah.core.dialogue.terminal.progress import StreamProgress, fingerprint_line

FRAMES = "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏"


def progress(*pieces: str) -> list[bool]:
    seen = StreamProgress()
    return [seen.feed(piece) for piece in pieces]


def test_repeated_appended_text_is_progress() -> None:
    assert progress("ok\r\n", "ok\r\n", ".", ".", "\x1b[32mok\x1b[0m\n") == [True] * 5
    assert progress("", "\r\n", " \n", "\x1b[0m") == [False] * 4


@pytest.mark.parametrize(
    "frame",
    [
        "\r{spin} Working… ({n}s)",
        "\x1b[2K\x1b[1G{spin} Working… {n} tokens",
        "\x08{spin}",
        "\x1b[1A\x1b[2K{spin} Working ({n}s · esc to interrupt)\r\n",
        "\x1b[3A\r{spin} Working {n}\r\n> \r\n  hints\r\n",
        "\x1b[?25l\x1b[5;1H{spin} Working {n}\x1b[K",
    ],
)
def test_spinner_is_not_progress(frame: str) -> None:
    pieces = [frame.format(spin=FRAMES[n % 10], n=n) for n in range(200)]
    seen = progress(*pieces)
    assert not any(seen[3:]), frame


def test_a_spinner_with_many_words_stops_being_progress() -> None:
    words = [f"{a}{b}ing" for a in ("pond", "mus", "brew", "dream", "work") for b in "abcdefghijklmnopqr"]
    seen = progress(*(f"\r* {words[n % len(words)]}… {n}s" for n in range(400)))
    assert not any(seen[len(words) + 2 :])
    assert any(seen)


@pytest.mark.parametrize("move", "ABEF")
def test_cursor_move_with_thousands_of_digits_is_no_progress(move):
    assert not StreamProgress().feed(f"\x1b[{'9' * 5000}{move}")


def test_text_between_spinner_frames_is_progress() -> None:
    seen = StreamProgress()
    for n in range(20):
        seen.feed(f"\r{FRAMES[n % 10]} Working {n}s")
    assert seen.feed("\r\x1b[KReading file a.py\r\n")
    seen.feed("\r⠋ Working 21s")
    assert not seen.feed("\r⠙ Working 22s")
    assert seen.feed("\r\x1b[KReading file b-other.py\r\n")
    assert seen.feed("plain\r\n")
    assert seen.feed("plain\r\n")


def test_percentage_is_progress_but_counter_is_not() -> None:
    seen = progress(*(f"\rDownloading {n}%" for n in range(10)), "\r.")
    assert seen[1:] == [True] * 10
    assert not any(progress(*(f"\rWaiting {n}" for n in range(10)), "\r")[3:])


def test_split_escape_sequences_are_not_progress() -> None:
    frame = "\x1b[1A\x1b[2K⠋ Working\r\n"
    assert not any(progress(*(frame * 30))[len(frame) * 3 :])


def test_clearing_screen_resets_redraw_detection() -> None:
    seen = StreamProgress()
    seen.feed("\x1b[H\x1b[2J")
    assert seen.feed("same\r\n")
    assert seen.feed("same\r\n")
    assert seen.feed("\x1b[?1049h") is False
    seen.feed("same\r\n")
    assert not seen.feed("same\r\n")
    seen.feed("\x1b[?1049l")
    assert seen.feed("same\r\n")


def test_line_shape_keeps_words_and_percentages() -> None:
    assert fingerprint_line("⠋ Working… (12s · ↑ 1.2k tokens)") == "Working s k tokens"
    assert fingerprint_line("  45 % of it") == "45 of it"
    assert fingerprint_line("│ ╰──╯ 12:30") == ""
