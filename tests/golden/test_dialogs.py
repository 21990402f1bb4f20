"""Golden tests for recognising dialogs and blocking screens."""

import tomllib

import pytest

from oah.adapters.agents.terminal.emulator import ScreenEmulator
from oah.core.dialogue.screens.classify import ScreenState, classify_screen
from oah.core.model.runs.question import DialogKind
from tests.golden.replay import Replay, names, recording, rules_of
from tests.support.samples.recorded_screens import SCREENS

PERMISSIONS = names("permission")


@pytest.mark.parametrize("name", PERMISSIONS)
def test_permission_dialog_is_recognised_with_choices(name: str) -> None:
    replay = Replay(recording(name))
    reading = replay.asking[0]
    assert reading.condition is ScreenState.ASKING
    assert reading.dialog is not None
    assert reading.dialog.kind is DialogKind.PERMISSION
    assert len(reading.dialog.choices) >= 2
    assert len({choice.key for choice in reading.dialog.choices}) == len(reading.dialog.choices)
    assert all(choice.words for choice in reading.dialog.choices)


@pytest.mark.parametrize("name", PERMISSIONS)
def test_turn_does_not_end_at_dialog(name: str) -> None:
    """Output before the answer must not end the turn."""
    replay = Replay(recording(name))
    seen = replay.turns[0]
    assert ScreenState.ASKING in seen.conditions
    assert seen.over_at is None or "make a file" in seen.reply


def test_permission_recordings_cover_expected_profiles() -> None:
    assert {recording(name).profile for name in PERMISSIONS} == {
        "claude-code", "copilot", "gemini", "opencode", "qwen",
    }  # fmt: skip


INDEX = tomllib.loads((SCREENS / "index.toml").read_text(encoding="utf-8"))


@pytest.mark.parametrize("name", sorted(INDEX))
def test_startup_dialog_is_never_classified_as_ready(name: str) -> None:
    """Partially drawn screens are checked too."""
    entry, data = INDEX[name], (SCREENS / f"{name}.bin").read_bytes()
    rules = rules_of(entry["profile"])
    model = ScreenEmulator(rows=40, columns=100)
    reading = classify_screen(model.capture(), rules.screen)
    for at in range(0, len(data), 64):
        model.feed(data[at : at + 64])
        reading = classify_screen(model.capture(), rules.screen)
        assert reading.condition is not ScreenState.READY or entry.get("begins_ready"), f"{at} bytes"
    assert reading.condition == entry["condition"]
    assert reading.dialog is not None
    assert reading.dialog.name == entry["dialog"]
    assert [choice.key for choice in reading.dialog.choices] == entry["choices"]
