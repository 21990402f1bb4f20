"""Tests for rendering a recording as plain text."""

import json

import pytest

from oah.adapters.agents.terminal.transcript import render_transcript


def cast(*events: tuple[str, str], height: int = 5, width: int = 20) -> list[bytes]:
    head = json.dumps({"version": 2, "width": width, "height": height})
    lines = [head, *(json.dumps([0.1, kind, text]) for kind, text in events)]
    whole = ("\n".join(lines) + "\n").encode()
    return [whole[at : at + 7] for at in range(0, len(whole), 7)]


def text(chunks: list[bytes]) -> str:
    return b"".join(render_transcript(chunks)).decode()


def test_all_scrolled_lines_appear_once_in_order() -> None:
    lines = [f"line {number}" for number in range(8_000)]
    assert text(cast(("o", "\r\n".join(lines)))).splitlines() == lines


def test_input_and_marker_events_are_omitted() -> None:
    assert text(cast(("i", "secret"), ("m", "run 1"), ("o", "shown"))) == "shown\n"


def test_colours_and_overwritten_text_are_omitted() -> None:
    assert text(cast(("o", "\x1b[31m10%\r20%\x1b[0m\r\ndone"))) == "20%\ndone\n"


def test_resize_applies_to_later_output() -> None:
    shown = text(cast(("o", "x" * 30 + "\r\n"), ("r", "40x5"), ("o", "y" * 30)))
    assert shown.split() == ["x" * 20, "x" * 10, "y" * 30]


def test_truncated_or_invalid_recording_is_tolerated() -> None:
    whole = b"".join(cast(("o", "one\r\n"), ("o", "two")))
    assert text([whole[:-9]]) == "one\n"
    assert text([b"rubbish\n\n[1]\n", b'{"a": 1}\n[0, "o", 3]']) == "\n"
    assert text([]) == "\n"


def test_long_recording_renders_tail_with_notice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oah.adapters.agents.terminal.transcript.MAX_REPLAY_BYTES", 4_000)
    middle = [("o", f"{number:07}\r\n") for number in range(1_000)]
    first, *rest = text(cast(("o", "early\r\n"), *middle, ("o", "late"))).splitlines()
    assert first == "[5011 characters of output before this are left out; the recording has them]"
    assert rest == [f"{number:07}" for number in range(556, 1_000)] + ["late"]
