"""Check that agent-specific behaviour exists only in profiles, and in the clients of two programs' own protocols."""

import re

import pytest

from tests.support.source import PACKAGE, name, python

PROFILES = PACKAGE / "core" / "dialogue" / "profiles"
OF_OAH = {"exec", "noop", "python", "shell", "generic"}
PROGRAMS = sorted(path.stem for path in PROFILES.glob("*.toml") if path.stem not in OF_OAH)
WORDS = {"claude-code": "claude", "pi": r"['\"]pi['\"]", "llm": r"['\"]llm['\"]"}
DIRECT = (PACKAGE / "adapters" / "agents" / "direct", PACKAGE / "core" / "dialogue" / "direct")


@pytest.mark.parametrize("program", PROGRAMS)
def test_no_module_names_an_agent_program(program: str) -> None:
    pattern = re.compile(rf"{WORDS.get(program, program)}", re.IGNORECASE)
    exempt = DIRECT if program in ("claude-code", "codex") else ()
    modules = [path for path in python(PACKAGE) if path.parent not in exempt]
    naming = [name(path) for path in modules if pattern.search(path.read_text(encoding="utf-8"))]
    assert naming == []


def test_agent_profiles_are_discovered() -> None:
    assert len(PROGRAMS) >= 9
