"""Check that quoted text is not mistaken for a dialog or status line.

The tests insert lookalike text into recorded screens, formatted as each program would display it.
"""

import re
from dataclasses import replace
from functools import cache

import pytest

from oah.adapters.agents.profiles import load_profiles
from oah.adapters.agents.terminal.emulator import ScreenEmulator
from oah.core.dialogue.screens import turn
from oah.core.dialogue.screens.classify import ScreenClassification, ScreenState, classify_screen
from oah.core.dialogue.terminal.screen import Screen
from oah.core.model.runs.question import DialogKind
from oah.core.policy.runs.auto_answer import Action, AnswerRules, AskUser, Rule, decide
from tests.golden.replay import Replay, names, recording, rules_of
from tests.support.samples.recorded_screens import SCREENS
from tests.support.samples.screens import pattern

SHOWN = {
    "claude-code": ("❯ ", "  "),
    "codex": ("› ", "  "),
    "copilot": (" ❯ ", "   "),
    "gemini": (" > ", "   "),
    "opencode": ("  ┃  ", "  ┃  "),
    "qwen": ("  > ", "    "),
}
"""Each program's prefixes for the first and later lines of echoed input."""
NO_DIALOGS = {"llm", "pi", "generic"}
ALLOW = Rule(Action.ALLOW, "secret", kinds=(DialogKind.PERMISSION,), pattern=pattern("SECRET"))


class _CapturingReplay(Replay):
    """Replay that captures screens at dialogs, during work and at turn ends."""

    def _marked(self, text: str, at: float) -> None:
        super()._marked(text, at)
        if text.startswith("asks"):
            self.__dict__.setdefault("asked_on", []).append(self.model.capture())
        if text.startswith("over"):
            self.__dict__.setdefault("over_on", []).append(self.model.capture())

    def _inspect_screen(self, now: float) -> None:
        super()._inspect_screen(now)
        screen = self.model.capture()
        if classify_screen(screen, self.recorded.rules.screen).condition is ScreenState.WORKING:
            self.__dict__.setdefault("worked_on", []).append(screen)


@cache
def captured_screens(name: str) -> dict[str, list[Screen]]:
    return dict(_CapturingReplay(recording(name)).__dict__)


@cache
def permission_screen(profile: str) -> Screen:
    """Return a screen that shows the profile's permission dialog."""
    if profile != "codex":
        return captured_screens(f"{profile}-permission-100x40.cast")["asked_on"][0]
    model = ScreenEmulator(rows=40, columns=100)
    model.feed((SCREENS / "dialog-codex-permission.bin").read_bytes())
    return model.capture()


def classify_for_profile(screen: Screen, profile: str) -> ScreenClassification:
    return classify_screen(screen, rules_of(profile).screen)


def dialog_first_row(screen: Screen, profile: str) -> int:
    dialog = classify_for_profile(screen, profile).dialog
    assert dialog is not None
    first = next(line for line in dialog.text.splitlines() if line.strip())
    return max(row for row, line in enumerate(screen.lines) if first in line)


def test_all_profiles_with_permission_dialogs_are_covered() -> None:
    asking = {
        name
        for name, each in load_profiles().items()
        if each.kind == "screen" and any(rule.kind is DialogKind.PERMISSION for rule in rules_of(name).screen.dialogs)
    }
    assert asking == {*SHOWN, "aider"}
    assert all(not rules_of(name).screen.dialogs for name in NO_DIALOGS)


@pytest.mark.parametrize("profile", sorted(SHOWN))
def test_dialog_excludes_preceding_text(profile: str) -> None:
    screen = permission_screen(profile)
    dialog = classify_for_profile(screen, profile).dialog
    assert dialog is not None and dialog.whole
    first = dialog_first_row(screen, profile)
    above = "\n".join(screen.lines[: first - 2])
    assert "make a file" in above or profile == "codex"
    assert "[[use" not in dialog.text and "[[tool" not in dialog.text
    assert "touch" in dialog.text


@pytest.mark.parametrize("profile", sorted(SHOWN))
@pytest.mark.parametrize("gap", [0, 1])
def test_quoted_dialog_never_matches_allow_rule(profile: str, gap: int) -> None:
    """The quote is directly above the real dialog."""
    screen = permission_screen(profile)
    first = dialog_first_row(screen, profile) - 2 - gap
    own = [line for line in screen.lines[dialog_first_row(screen, profile) - 1 :] if line.strip()]
    begin, more = SHOWN[profile]
    quoted = [begin + "SECRET", *(more + re.sub("touch", "SECRET", line) for line in own)][: first - 1]
    inner = [more + line.strip("│┃ ") + " SECRET" for line in own][: first - 1]
    for text in (quoted, inner):
        lines = (*[""] * (first - len(text)), *text, *screen.lines[first:])
        reading = classify_for_profile(replace(screen, lines=lines), profile)
        assert reading.condition is ScreenState.ASKING
        assert reading.dialog is not None
        question = reading.dialog.question
        assert isinstance(decide(question, AnswerRules(workspace=(ALLOW,))), AskUser), question.text
        assert "SECRET" not in question.text or not question.whole


@pytest.mark.parametrize("profile", sorted(SHOWN))
def test_quoted_dialog_alone_is_ignored(profile: str) -> None:
    """The program is busy, so no composer is visible."""
    screen = permission_screen(profile)
    first = dialog_first_row(screen, profile) - 2
    begin, more = SHOWN[profile]
    own = [line for line in screen.lines[first:] if line.strip()]
    lines = [f"{begin}look at this:", *(more + line for line in own), ""]
    reading = classify_for_profile(replace(screen, lines=(*lines, *[""] * (len(screen.lines) - len(lines)))), profile)
    assert reading.condition not in (ScreenState.ASKING, ScreenState.BLOCKED)


def test_truncated_dialog_defers_pattern_rules_to_user() -> None:
    screen = permission_screen("gemini")
    first = dialog_first_row(screen, "gemini") + 1
    cut = replace(screen, lines=(*screen.lines[first:], *[""] * first))
    dialog = classify_for_profile(cut, "gemini").dialog
    assert dialog is not None and not dialog.whole and len(dialog.choices) == 3
    deny = Rule(Action.DENY, "never", pattern=pattern("rm -rf"))
    allow = Rule(Action.ALLOW, "all", kinds=(DialogKind.PERMISSION,))
    assert isinstance(decide(dialog.question, AnswerRules(profile=(allow,))), AskUser)
    assert isinstance(decide(dialog.question, AnswerRules(workspace=(deny,), profile=(allow,))), AskUser)


def test_aider_dialog_must_be_at_cursor() -> None:
    prompt = "Run shell command? (Y)es/(N)o/(D)on't ask again [Yes]:"
    lines = ("ask> SECRET quoted: (Y)es/(N)o [Yes]:", "", "touch SECRET", prompt, *[""] * 20)
    at = Screen(lines=lines, columns=100, row=3, column=len(prompt) + 1)
    dialog = classify_for_profile(at, "aider").dialog
    assert dialog is not None and dialog.text == prompt
    elsewhere = Screen(lines=(*lines[:3], "░█         Waiting for x", *lines[4:]), columns=100, row=3)
    assert classify_for_profile(elsewhere, "aider").condition is ScreenState.WORKING


# --- status ---

BUSY = ("claude-code", "codex", "copilot", "gemini", "opencode", "pi", "qwen")
STILL = {"codex", "pi", "qwen"}
"""Profiles whose status line can occupy the same row as a reply's last line."""


def status(profile: str) -> list[str]:
    """Return the profile's recorded busy status lines."""
    rules = rules_of(profile).screen
    screens = captured_screens(f"{profile}-talk-100x40.cast")["worked_on"]
    return sorted({line for screen in screens for line in screen.lines if any(p.search(line) for p in rules.busy)})


@pytest.mark.parametrize("profile", BUSY)
def test_quoted_status_line_does_not_mean_working(profile: str) -> None:
    """Try every reply row, with and without indentation."""
    over = captured_screens(f"{profile}-talk-100x40.cast")["over_on"][-1]
    composer = classify_for_profile(over, profile).composer
    assert composer is not None
    spoken = [row for row in range(composer.first) if "of a long answer" in over.lines[row]]
    assert len(spoken) > 3
    status_lines = status(profile)[:6]
    assert status_lines
    for line in status_lines:
        for quoted in (line, "  " + line.strip(), "● " + line.strip(), line.strip()):
            for row in spoken:
                lines = (*over.lines[:row], quoted, *over.lines[row + 1 :])
                reading = classify_for_profile(replace(over, lines=lines), profile)
                assert reading.condition is ScreenState.READY, (row, quoted)


@pytest.mark.parametrize("profile", sorted(STILL))
def test_status_like_last_line_does_not_hang_turn(profile: str) -> None:
    """A static status line prompts the user instead of ending a turn that may still be running."""
    over = captured_screens(f"{profile}-talk-100x40.cast")["over_on"][-1]
    composer = classify_for_profile(over, profile).composer
    assert composer is not None
    row = composer.first - max(rules_of(profile).screen.busy_above or 0, 1)
    reading = classify_for_profile(
        replace(over, lines=(*over.lines[:row], status(profile)[0], *over.lines[row + 1 :])), profile
    )
    rules = rules_of(profile).turn
    if reading.condition is ScreenState.READY:
        return
    assert reading.condition is ScreenState.WORKING and rules.still is not None
    state = turn.TurnState(changed_at=0.0, worked=True)
    assert isinstance(turn.evaluate_turn(state, reading, answered=True, now=30.0, rules=rules)[1], turn.TurnInProgress)
    assert turn.evaluate_turn(state, reading, answered=True, now=61.0, rules=rules)[1] == turn.NeedsAnswer(None)


def test_conversation_recordings_cover_expected_profiles() -> None:
    assert {recording(name).profile for name in names("talk")} == {*BUSY, "aider", "llm"}
