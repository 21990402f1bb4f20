"""Test how a program's version is read and matched."""

import pytest

from oah.core.dialogue.config.versions import extract_version, is_supported_version


@pytest.mark.parametrize(
    ("raw_text", "version"),
    [
        ("2.1.197 (Claude Code)", "2.1.197"),
        ("codex-cli 0.171.0", "0.171.0"),
        ("GitHub Copilot CLI 1.0.102.\nRun 'x update'", "1.0.102"),
        ("llm, version 0.36", "0.36"),
        ("v20.20.2", "20.20.2"),
        ("no version here", None),
    ],
)
def test_version_is_extracted_from_text(raw_text: str, version: str | None) -> None:
    assert extract_version(raw_text) == version


def test_known_versions_match_by_prefix() -> None:
    assert is_supported_version("2.1.197", ["2.1."])
    assert is_supported_version("2.1", ["2.1."])
    assert not is_supported_version("2.10.1", ["2.1."])
    assert is_supported_version("7", ())
