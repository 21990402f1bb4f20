"""Tests for parsing and validating screen profiles."""

import re
import tomllib
from datetime import timedelta
from importlib.resources import files
from typing import Any, cast

import pytest

from oah.core.dialogue.config.screen_profile import ScreenProfile, parse_screen_profile
from oah.core.dialogue.screens.classify import Pattern, ScreenState, classify_screen
from oah.core.dialogue.terminal.screen import Screen
from oah.core.model.runs.question import DialogKind
from oah.errors import InvalidRequest


def compiled(text: str) -> Pattern:
    return cast(Pattern, re.compile(text))


def make_profile(screen: dict[str, Any] | None = None, **tables: Any) -> ScreenProfile:
    table = {"screen": {"composer": {"start": "^> "}, **(screen or {})}, **tables}
    return parse_screen_profile(table, compiled, source="agents.d/x.toml")


def test_minimal_profile_uses_defaults() -> None:
    profile = make_profile()
    assert profile.injection.submit == b"\r"
    assert profile.turn.unknown == timedelta(seconds=20)
    assert profile.injection.window == timedelta(seconds=5)


def test_plain_prompt_disables_unknown_screen_timeout() -> None:
    assert make_profile({"composer": {"start": "^> ", "at_cursor": True}}).turn.unknown is None
    assert (
        make_profile({"composer": {"start": "^> ", "at_cursor": True}, "unknown_seconds": 9}).turn.unknown is not None
    )
    assert make_profile({"unknown_seconds": 0}).turn.unknown is None


def test_gemini_is_ready_despite_duplicate_footer() -> None:
    table = tomllib.loads((files("oah.core.dialogue.profiles") / "gemini.toml").read_text(encoding="utf-8"))
    rules = parse_screen_profile(table, compiled, source="gemini").screen
    footer = ["▀" * 60, " workspace (/directory)    sandbox", " /work    no sandbox"]
    lines = ["✦ row 163", "▄" * 60, " > and more", "   of it", *footer * 2]
    reading = classify_screen(Screen(lines=tuple(lines), columns=80), rules)
    assert reading.condition is ScreenState.READY and reading.composer is not None
    assert reading.composer.draft == "and more\nof it"


def test_optional_settings_are_parsed() -> None:
    profile = make_profile(
        {
            "busy": ["working"],
            "near": 9,
            "settle_seconds": 1.5,
            "unseen_seconds": 4,
            "ready_without": 7,
            "dialogs": [
                {
                    "name": "d",
                    "kind": "trust",
                    "lines": ["x"],
                    "choice": r"(\d)\. (.*)",
                    "free": True,
                    "keys": {"1": "y"},
                }
            ],
            "submit": {"key": "\n", "clear": "\x03", "commands": "/", "guard": " ", "multiline": True, "blind": True},
            "reply": {"begin": "^● ", "noise": ["x"], "stop": ["y"], "echo": "^> "},
        }
    )
    assert (profile.screen.search_rows, profile.release, profile.turn.settle) == (
        9,
        timedelta(seconds=7),
        timedelta(seconds=1.5),
    )
    assert (profile.screen.dialogs[0].kind, profile.screen.dialogs[0].free) == (DialogKind.TRUST, True)
    assert profile.keys == {"d": {"1": "y"}}
    assert (profile.injection.submit, profile.injection.clear, profile.injection.guard) == (b"\n", b"\x03", " ")


@pytest.mark.parametrize(
    ("screen", "key"),
    [
        ({"composer": {}}, "screen.composer.start is missing"),
        ({"composer": {"start": 1}}, "screen.composer.start must be a string"),
        ({"composer": {"start": "^", "nonsense": 1}}, "screen.composer.nonsense"),
        ({"composer": {"start": "^", "footer": True}}, "screen.composer.footer must be a whole number"),
        ({"composer": 3}, "screen.composer"),
        ({"busy": [1]}, "screen.busy must be a list of strings"),
        ({"busy": "x"}, "screen.busy must be a list of strings"),
        ({"speed": 1}, "screen.speed"),
        ({"dialogs": [{"kind": "trust", "lines": ["x"]}]}, "screen.dialogs[0].name is missing"),
        ({"dialogs": [{"name": "d", "kind": "riddle", "lines": ["x"]}]}, "screen.dialogs[0].kind"),
        ({"dialogs": [{"name": "d"}]}, "screen.dialogs[0].lines is missing"),
        (
            {"dialogs": [{"name": "d", "lines": ["x"], "keys": {"1": 1}}]},
            "screen.dialogs[0].keys must be a table of strings",
        ),
        ({"submit": {"blind": "yes"}}, "screen.submit.blind must be true or false"),
        ({"submit": {"window_seconds": "5"}}, "screen.submit.window_seconds must be a number, without quotes"),
        ({"reply": {"start": "x"}}, "screen.reply.start"),
    ],
)
def test_validation_error_names_file_and_key(screen: dict[str, Any], key: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        make_profile(screen)
    assert caught.value.code == "invalid_profile"
    assert "agents.d/x.toml" in caught.value.message
    assert key in caught.value.message


@pytest.mark.parametrize(
    ("tables", "key"),
    [
        ({"files": [{"path": "/etc/passwd", "text": ""}]}, "files[0].path"),
        ({"files": [{"path": "../x", "text": ""}]}, "files[0].path"),
        ({"resume": {"new": ["x"]}}, "resume.argv is missing"),
        ({"version": {"known": [1]}}, "version.known must be a list of strings"),
    ],
)
def test_files_resume_and_version_tables_are_validated(tables: dict[str, Any], key: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        make_profile(**tables)
    assert key in caught.value.message
