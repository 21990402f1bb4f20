"""A mention that may name a file is escaped or reported, and any other text is left alone."""

import pytest

from oah.adapters.agents.drivers.prompt_paths import ESCAPED_WARNING, IMAGE_WARNING, UNCHECKED_WARNING, PromptPaths
from oah.adapters.agents.profiles import load_profiles
from tests.support.agents.agent_specs import build_spec, open_files

PROFILES = load_profiles()
HANDLING = {
    "escape": ("claude-code",),
    "checked": ("codex", "gemini"),
    "warn": ("aider", "copilot", "llm", "opencode", "pi", "qwen"),
}


@pytest.fixture
def open_paths(tmp_path):
    for name in ("app", "Makefile", "my notes.txt", "cafe\u0301"):
        (tmp_path / name).touch()
    return lambda name, directory=tmp_path: PromptPaths(open_files(build_spec(directory)), PROFILES[name])


@pytest.mark.parametrize(
    "mention",
    [
        *("@../key", "@/etc/passwd", "@//etc/passwd", "@~/.ssh/id", "@.env", "@./app", "@missing/../../key"),
        *("@app", "@app/x", "@app,", "@app#L1", "@Makefile.", "@Makefileé", "@caf\u00e9"),
        *('@"my notes.txt"', '@" /etc/passwd"', '@"/"', "@\u200b/etc/passwd", "@" + "a/" * 3000 + "../key"),
    ],
    ids=lambda mention: mention[:24],
)
@pytest.mark.parametrize("before", ["", "see\n", "見て。"])
def test_mention_of_a_file_is_escaped(open_paths, before, mention):
    paths = open_paths("claude-code-acp")
    assert paths.protect(f"{before}{mention} now") == f"{before}\\{mention} now"
    assert (paths.take_warnings(), paths.take_warnings()) == ((ESCAPED_WARNING,), ())


@pytest.mark.parametrize(
    "text",
    ["@dataclass", "@app.route('/')", "@apple", "a@app", 'run "$@" app', "a @ b", "from '@/etc'", "@/components"],
)
def test_other_text_is_unchanged(open_paths, text):
    paths = open_paths("claude-code")
    assert (paths.protect(text), paths.take_warnings()) == (text, ())


def test_control_characters_hide_no_mention_from_a_terminal(open_paths):
    assert open_paths("claude-code-headless").protect("see @a\x01pp") == "see \\@app"


def test_mentions_that_cannot_be_examined_are_escaped(open_paths, tmp_path):
    assert open_paths("claude-code", tmp_path / "missing").protect("@word") == "\\@word"
    assert open_paths("claude-code").protect("@word " * 1001).count("\\") == 1


@pytest.mark.parametrize(("name", "warnings"), [("codex", (IMAGE_WARNING,)), ("codex-headless", ())])
def test_pasted_image_path_warns(open_paths, name, warnings):
    paths = open_paths(name)
    paths.protect("Look\n/srv/scan.PNG\nthanks")
    assert paths.take_warnings() == warnings


@pytest.mark.parametrize("name", [name for name, profile in PROFILES.items() if profile.has_model])
def test_every_profile_with_a_model_is_classified(open_paths, name):
    [handling] = [each for each, programs in HANDLING.items() if name.startswith(programs)]
    paths = open_paths(name)
    expected = {
        "escape": ("\\@../key", (ESCAPED_WARNING,)),
        "checked": ("@../key", ()),
        "warn": ("@../key", (UNCHECKED_WARNING,)),
    }
    assert (paths.protect("@../key"), paths.take_warnings()) == expected[handling]
