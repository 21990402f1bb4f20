"""No regular expression takes more than linear time on text from a user, an agent or a forge."""

import re

import pytest

from tests.support.checks.backtracking import find_runaway_text, list_patterns
from tests.support.source import ROOT

_GIT_OUTPUT = "It reads git's own records, in which only a path is free text."
_OWN_SETUP = "The CLI reads the user's own environment with it."
_PATH = "A path has at most 4,096 bytes."
EXEMPT = {
    "adapters/agents/drivers/agent_files.py": {"_PLACEHOLDER": "It reads the operator's profile."},
    "adapters/forge/pull_requests.py": {"_BRANCH_NOT_SEEN": "An error has at most 300 bytes of the response."},
    "adapters/git/clone/branches.py": {repr(r"([^ \n]+) (\w+)"): _GIT_OUTPUT},
    "adapters/git/clone/salvage.py": dict.fromkeys(
        (repr(r"(\d+) (\w+) (\d)\t([^\0]+)"), repr(r"(\d+) (\w+) (\w+)\t([^\0]+)")), _GIT_OUTPUT
    ),
    "adapters/git/remote.py": dict.fromkeys(
        ("_CHANGE", repr(r"([^ \n]+) \w+\*"), repr(r"([^ \n]+) (\w+)")), _GIT_OUTPUT
    ),
    "adapters/git/touched_files.py": dict.fromkeys(
        ("_ENTRY", repr(r"(\w+) missing"), repr(r"(\w+) blob [1-9]")), _GIT_OUTPUT
    ),
    "adapters/mock_model.py": dict.fromkeys(("_DIRECTIVE", "_CONTEXT"), "Only checks and demos use this model."),
    "cli/commands/start/login.py": {"_CONSOLE_PAGE": "The CLI reads the user's own argument with it."},
    "cli/commands/start/user_environment.py": {"_NOT_LINKED": _PATH},
    "core/dialogue/screens/dialog_identity.py": dict.fromkeys(
        ("_AUTO_ACTION", "_TIMER_LINES"), "Only rows of up to 200 characters are searched."
    ),
    "core/dialogue/terminal/progress.py": {"_WORDS": "The line is shortened first."},
    "core/parsing/credential_map.py": {"_SECRET_FIELD": "A secret has at most 64 KiB."},
    "core/parsing/markdown/incoming.py": {"_ADDRESS_AT_END": "Only the last 2,000 characters are searched."},
    "core/policy/sessions/user_environment.py": dict.fromkeys(
        ("_URL_SEPARATOR", "_SEMICOLON_FIELD", "_SECRET_FIELD", "_SECRET_KEYWORD"), _OWN_SETUP
    ),
    "core/policy/storage/checkout_changes.py": {"_NAMED_BY_CONTENT": _PATH},
    "core/policy/storage/shared_bases.py": {"_GIT_STORE": _PATH},
    "settings/sources.py": {"_SERVICE_LINK": "It reads the process's own environment."},
}
"""The patterns that are slower, by module and name, with the reason why their text is short or trusted."""


@pytest.mark.parametrize("source", [r"\n\n([\w-]+: .+\n?)+\Z", r"\s+x", r"<a>.*?</a>"])
def test_check_finds_exponential_and_quadratic_patterns(source):
    assert find_runaway_text(re.compile(source)) is not None


@pytest.mark.release
@pytest.mark.timeout(300)
def test_every_pattern_takes_linear_time():
    slow, unused = [], {(module, name) for module, names in EXEMPT.items() for name in names}
    for path in sorted((ROOT / "oah").rglob("*.py")):
        module = path.relative_to(ROOT / "oah").as_posix()
        for name, pattern, methods in () if module.startswith("testing/") else list_patterns(path):
            unused.discard((module, name))
            if name not in EXEMPT.get(module, ()) and (text := find_runaway_text(pattern, methods)) is not None:
                slow.append(f"{module}: {name} on {text!r}")
    assert slow == [], "rewrite the pattern, or bound its text and add it to EXEMPT"
    assert unused == set()
