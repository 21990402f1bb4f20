"""Golden tests for conversations with real programs at three terminal sizes.

A turn must end only once its reply is complete. A changed interface must be unrecognised rather than misread.
"""

from collections.abc import Callable
from functools import cache

import pytest

from oah.core.dialogue.config.versions import is_supported_version
from oah.core.dialogue.screens.classify import ScreenState
from oah.core.dialogue.terminal.screen import fold_text
from tests.golden.replay import Recording, Replay, ReplayedTurn, expected_phrases, names, recording, sizes

TALKS = names("talk")
SILENT = {"llm"}
"""Profiles with no busy indicator."""
SIZES = {(80, 24), (100, 40), (132, 50)}
WIDEST = {"opencode": (116, 50)}
"""Size overrides for programs that add a sidebar when wider. Profiles use 100 columns."""

talks = pytest.mark.parametrize("name", TALKS)


def test_every_program_was_recorded_at_every_size() -> None:
    found = sizes(TALKS)
    assert len(found) == 9
    for profile, each in found.items():
        assert each == {*sorted(SIZES)[:2], WIDEST.get(profile, max(SIZES))}, profile


@talks
def test_versions_of_recordings_are_known_to_their_profiles(name: str) -> None:
    each = recording(name)
    assert is_supported_version(each.version, each.rules.versions)


def _complete(seen: ReplayedTurn, recorded: Recording, text: str) -> bool:
    """Return whether the reply contains the last expected phrases. Earlier ones may have scrolled away."""
    reply = fold_text(text)
    words = [fold_text(part) for part in expected_phrases(recorded.texts[seen.number - 1])]
    return all(word in reply for word in words[-3:])


@cache
def played(name: str) -> Replay:
    """Return the cached replay of an unmodified recording."""
    return Replay(recording(name))


@talks
def test_turn_ends_only_after_complete_reply(name: str) -> None:
    recorded = recording(name)
    replay = played(name)
    assert ScreenState.READY in replay.start
    assert [seen.number for seen in replay.turns] == [1, 2, 3]
    for seen in replay.turns:
        assert seen.over_at is not None, f"turn {seen.number} never ended: {seen.conditions}"
        assert _complete(seen, recorded, seen.reply), f"turn {seen.number} was over early: {seen.reply!r}"
        assert seen.over_at <= seen.ended_at + 1.0
        assert not seen.asked, seen.asked
        assert ScreenState.BLOCKED not in seen.conditions
    slow = replay.turns[1]
    assert recorded.profile in SILENT or ScreenState.WORKING in slow.conditions
    assert slow.over_at is not None
    assert slow.over_at - slow.begun_at > 2.0


@talks
def test_replayed_reply_matches_recorded_reply(name: str) -> None:
    recorded = recording(name)
    for seen, said in zip(played(name).turns, recorded.said, strict=True):
        assert fold_text(seen.reply) == fold_text(said)


@talks
def test_truncated_reply_is_flagged(name: str) -> None:
    """The alternate screen has no scrollback."""
    recorded = recording(name)
    for seen in played(name).turns:
        words = [fold_text(part) for part in expected_phrases(recorded.texts[seen.number - 1])]
        whole = all(word in fold_text(seen.reply) for word in words)
        assert seen.cut is not whole, (seen.number, seen.reply)


# Changed interfaces

_FRAMES = str.maketrans(dict.fromkeys("─▄▀┃╹", "="))
_MARKS = str.maketrans(dict.fromkeys("❯›>", "$"))
_BUSY = ("esc to interrupt", "esc to cancel", "esc interrupt", "Working", "Waiting for", "esc esc", "Thinking")


def _mask_busy_text(text: str) -> str:
    for word in _BUSY:
        text = text.replace(word, "x" * len(word))
    return text


FRAMED = {"claude-code", "opencode", "gemini", "qwen", "pi", "copilot"}
MARKED = {"claude-code", "codex", "gemini", "qwen", "copilot", "aider", "llm"}


def _assert_unrecognised(name: str, mutate: Callable[[str], str]) -> None:
    replay = Replay(recording(name), mutate)
    assert ScreenState.READY not in replay.start
    for seen in replay.turns:
        assert seen.over_at is None, f"turn {seen.number} was said to be over: {seen.reply!r}"


@pytest.mark.parametrize("name", [each for each in TALKS if recording(each).profile in FRAMED])
def test_other_frames_are_not_recognised(name: str) -> None:
    _assert_unrecognised(name, lambda text: text.translate(_FRAMES))


@pytest.mark.parametrize("name", [each for each in TALKS if recording(each).profile in MARKED])
def test_other_prompts_are_not_recognised(name: str) -> None:
    _assert_unrecognised(name, lambda text: text.translate(_MARKS))


@talks
def test_changed_busy_text_does_not_end_turn_early(name: str) -> None:
    recorded = recording(name)
    for seen in Replay(recorded, _mask_busy_text).turns:
        assert seen.over_at is None or _complete(seen, recorded, seen.reply), f"turn {seen.number}: {seen.reply!r}"


@pytest.mark.parametrize("version", ["3.0.0", "9", "0.9.1", "20.1"])
def test_other_versions_are_not_known(version: str) -> None:
    profiles = {recording(name).profile: recording(name).rules for name in TALKS}
    assert [name for name, rules in profiles.items() if is_supported_version(version, rules.versions)] == []
