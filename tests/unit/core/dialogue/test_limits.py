"""Tests for turn timeouts and progress detection in terminal output."""

from datetime import timedelta

import pytest

from oah.core.dialogue.terminal.progress import StreamProgress, fingerprint_line
from oah.core.dialogue.turn_timeouts import Elapsed, TurnTimeouts, find_expired_timeout
from oah.core.model.runs.run import StopReason
from oah.core.model.runs.timeout import TimeoutReason


def seconds(number: float | None) -> timedelta | None:
    return None if number is None else timedelta(seconds=number)


@pytest.mark.parametrize(
    ("run", "deadline", "idle", "turn", "quiet", "reason"),
    [
        (None, None, None, 1e6, 1e6, None),
        (10, None, None, 9.9, 9.9, None),
        (10, None, None, 10, 0, TimeoutReason.RUN),
        (None, 5, None, 5, 0, TimeoutReason.DEADLINE),
        (None, 0, None, 0, 0, TimeoutReason.DEADLINE),
        (None, None, 3, 100, 2.9, None),
        (None, None, 3, 100, 3, TimeoutReason.IDLE),
        (10, 8, 3, 11, 0, TimeoutReason.DEADLINE),
        (8, 10, 3, 11, 0, TimeoutReason.RUN),
        (10, None, 3, 10.5, 9.5, TimeoutReason.IDLE),
    ],
)
def test_earliest_exceeded_limit_is_reported(
    run: float | None, deadline: float | None, idle: float | None, turn: float, quiet: float, reason: object
) -> None:
    limits = TurnTimeouts(run=seconds(run), deadline=seconds(deadline), idle=seconds(idle))
    assert find_expired_timeout(limits, Elapsed(turn=timedelta(seconds=turn), idle=timedelta(seconds=quiet))) is reason


def test_timeout_reasons_map_to_errors_and_stop_reasons() -> None:
    assert all(reason.error.code == reason and reason.error.message for reason in TimeoutReason)
    limits = {stop: TimeoutReason.from_stop_reason(stop) for stop in StopReason}
    assert {stop for stop, reason in limits.items() if reason} == {
        each for each in StopReason if each.is_attempt_timeout
    }
    assert TimeoutReason.from_stop_reason(None) is None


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
