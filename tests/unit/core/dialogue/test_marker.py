"""Tests for turn markers, injected commands and input validation."""

import re

import pytest

from oah.core.dialogue.marker import (
    EndMarker,
    begin_pattern,
    end_pattern,
    find_input_error,
    parse_end_marker,
    prompt_pattern,
    render_turn_command,
)


def test_markers_are_found_only_with_nonce_turn_and_escape() -> None:
    pattern = re.compile(end_pattern("abc", 3))
    found = pattern.search("text\x1b]7337;abc;3;12;6869\x07more")
    assert found is not None
    assert parse_end_marker(*found.groups()) == EndMarker(12, "hi")
    for other in ("\x1b]7337;abd;3;0\x07", "\x1b]7337;abc;4;0\x07", "]7337;abc;3;0\x07", "\x1b]7337;abc;3;begin\x07"):
        assert pattern.search(other) is None
    assert re.search(begin_pattern("abc", 3), "\x1b]7337;abc;3;begin\x07")


def test_prompt_pattern_matches_end_marker_of_any_turn() -> None:
    pattern = re.compile(prompt_pattern("abc"))
    assert pattern.search("text\x1b]7337;abc;3;12;6869\x07") and pattern.search("\x1b]7337;abc;0;0\x07")
    for other in ("\x1b]7337;abd;3;0\x07", "]7337;abc;3;0\x07", "\x1b]7337;abc;3;begin\x07"):
        assert pattern.search(other) is None


def test_malformed_marker_message_decodes_as_empty() -> None:
    assert parse_end_marker("1", "abc") == EndMarker(1, "")
    assert parse_end_marker("0", None) == EndMarker(0, "")


def test_nonce_with_separator_is_rejected() -> None:
    with pytest.raises(ValueError, match="not a nonce"):
        end_pattern("a;b", 1)


def test_injected_values_are_sanitized() -> None:
    line = render_turn_command(
        "{turn} {status} {run} {attempt}", nonce="n", turn=2, status=1, run_id="run_1; rm -rf /", attempt=3
    )
    assert line == "2 1 run_1__rm_-rf__ 3"


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("a\0b", "input_rejected"),
        ("a\ud800b", "input_rejected"),
        ("x" * 11, "input_too_large"),
        ("é" * 6, "input_too_large"),
    ],
)
def test_invalid_input_returns_error_code(text: str, code: str) -> None:
    fault = find_input_error(text, limit=10)
    assert fault is not None
    assert fault[0] == code


def test_empty_and_unicode_input_are_accepted() -> None:
    assert find_input_error("", limit=10) is None
    assert find_input_error("é☃\n\x1b", limit=10) is None
