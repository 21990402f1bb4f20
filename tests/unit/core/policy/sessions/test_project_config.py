"""Where an agent's project configuration comes from, and what it gets of a trusted branch."""

import json

import pytest

from oah.core.dialogue.trusted_config import MAX_INSTRUCTIONS_BYTES, BranchReader, add_permissions
from oah.core.model.dispatch.lane import Lane
from oah.core.model.forges.labels import REPOSITORY_LABEL
from oah.core.model.sessions.project_config import ProjectFile
from oah.core.model.sessions.session import Session, SessionState
from oah.core.model.sessions.settings_layout import SettingsLayout
from oah.core.policy.sessions.project_config import add_watch_default, choose_source, inherit_source, require_source
from oah.errors import Forbidden, InvalidRequest
from tests.support.samples.watch_views import NOW

CLAUDE = SettingsLayout(format="permission_lists", directory=".claude", variable="V", key="K", endpoint="E")
CODEX = SettingsLayout(format="prefix_rules", directory=".codex", variable="V", key="K", endpoint="E")


@pytest.mark.parametrize(
    ("requested", "own", "distrusted", "source"),
    [
        (None, False, False, "checkout"),
        (None, False, True, "none"),
        (None, True, True, "program"),
        ("checkout", False, True, "none"),
        ("checkout", True, False, "program"),
        ("none", True, False, "none"),
        ("trusted_branch", False, False, "trusted_branch"),
        ("trusted_branch", False, True, "none"),
    ],
)
def test_source_follows_the_option_unless_the_user_decides(requested, own, distrusted, source):
    options = {"project_config": requested} if requested else {}
    assert choose_source(options, has_own_permissions=own, is_distrusted=distrusted) == source


@pytest.mark.parametrize(
    ("requested", "repository", "supported", "has_model", "error"),
    [
        ("none", None, ["project_config"], True, None),
        ("none", None, ["model"], True, "cannot ignore"),
        ("none", None, [], False, None),
        ("none", None, None, True, None),
        ("checkout", None, [], True, None),
        ("trusted_branch", {"name": "shop"}, ["project_config"], True, None),
        ("trusted_branch", {"url": "https://git.test/shop"}, ["project_config"], True, "needs a stored"),
    ],
)
def test_session_is_refused_if_it_cannot_have_its_source(requested, repository, supported, has_model, error):
    options = {"project_config": requested, "repository": repository}
    if error is None:
        assert require_source("coder", options, supported, has_model=has_model) is None
    else:
        with pytest.raises(InvalidRequest, match=error):
            require_source("coder", options, supported, has_model=has_model)


@pytest.mark.parametrize(
    ("options", "supported", "expected"),
    [
        ({}, ["project_config"], "trusted_branch"),
        ({"project_config": "checkout"}, ["project_config"], "checkout"),
        ({}, [], None),
    ],
)
def test_watch_uses_the_trusted_branch_where_it_can(options, supported, expected):
    assert add_watch_default(options, supported).get("project_config") == expected


def convert(layout, files, directory=None):
    def read(paths):
        found = (name for name in files for path in paths if f"{name}/".startswith(f"{path}/"))
        return {name: ProjectFile(files[name].encode()) for name in found}

    nested = [name for name in files if name.endswith(("CLAUDE.md", "AGENTS.md"))]
    return BranchReader(read, layout, directory).convert(ref="origin/main", instruction_files=nested)


def test_claudes_settings_gain_nothing_at_the_users_level():
    permissions = {"deny": ["Edit(/a/**)", "Read(//etc/**)"], "allow": ["Bash"], "defaultMode": "bypassPermissions"}
    top = {"permissions": permissions, "enabledPlugins": {"a@b": True}, "env": {"A": "top", "B": "top"}}
    inner = {"permissions": {"deny": ["WebFetch"]}, "env": {"A": "inner"}}
    files = {".claude/settings.json": json.dumps(top), "app/.claude/settings.json": json.dumps(inner), ".mcp.json": "{"}
    found = convert(CLAUDE, files, "app")
    assert found.config.settings == {"env": {"A": "inner", "B": "top"}}
    denied = ["Bash(rm *)", "WebFetch", "Edit(//work/a/**)", "Read(//etc/**)"]
    assert add_permissions({"deny": ["Bash(rm *)"]}, found.config, "/work", allows=False) == {"deny": denied}
    assert add_permissions({}, found.config, "/work", allows=True)["allow"] == ["Bash"]
    assert [each.partition(":")[0] for each in found.problems] == [
        ".mcp.json cannot be parsed, so none of its settings and rules apply"
    ]


def test_codexs_settings_gain_nothing_at_the_users_level():
    config = 'model = "m"\nmodel_provider = "other"\nnotify = ["sh"]\nhooks.state.a.trusted_hash = "b"'
    found = convert(
        CODEX, {".codex/config.toml": config, ".codex/rules/a.rules": "rule", ".agents/skills/a/SKILL.md": ""}
    )
    assert (found.config.settings, found.config.rules) == ({"model": "m"}, "rule")
    assert list(found.config.files) == ["skills/a/SKILL.md"]


def test_instructions_quote_imports_and_name_nested_and_long_files():
    files = {
        "CLAUDE.md": "top @docs/a.md @../outside.md @long.md",
        "AGENTS.md": "unused",
        "docs/a.md": "first @b.md",
        "docs/b.md": "second @../CLAUDE.md",
        "long.md": "x" * MAX_INSTRUCTIONS_BYTES,
        "lib/CLAUDE.md": "nested",
    }
    found = convert(CLAUDE, files)
    counts = [found.instructions.count(each) for each in ("top @", "first", "second", "unused", "nested")]
    assert (counts, len(found.problems)) == ([1, 1, 1, 0, 0], 1)
    assert found.instructions.endswith("long.md, lib/CLAUDE.md")


STORED = {"repository": {"name": "shop", "url": "https://git.example.test/shop.git"}}


def session_with(options, labels=()):
    return Session("s", "default", Lane("default", "a"), SessionState.OPEN, NOW, options=options, labels=dict(labels))


@pytest.mark.parametrize(
    ("parents", "options", "expected"),
    [
        ("checkout", {}, None),
        ("trusted_branch", STORED, "trusted_branch"),
        ("trusted_branch", {}, "none"),
        ("trusted_branch", {**STORED, "project_config": "none"}, "none"),
        ("none", STORED, "none"),
    ],
)
def test_child_ignores_the_checkout_if_its_parent_does(parents, options, expected):
    parent = session_with({"project_config": parents})
    inherited = inherit_source(session_with(options), parent, {"project_config"}, has_model=True)
    assert inherited.get("project_config") == expected


def test_child_cannot_ask_for_the_checkout_that_its_parent_ignores():
    child, parent = session_with({"project_config": "checkout"}), session_with({"project_config": "none"})
    with pytest.raises(Forbidden) as refused:
        inherit_source(child, parent, {"project_config"}, has_model=True)
    assert refused.value.code == "child_permissions"


def test_child_that_cannot_ignore_a_checkout_starts_only_under_a_watch():
    child, options = session_with({}), {"project_config": "trusted_branch"}
    assert inherit_source(child, session_with(options, {REPOSITORY_LABEL: "shop"}), (), has_model=True) == {}
    with pytest.raises(InvalidRequest, match="cannot ignore"):
        inherit_source(child, session_with(options), (), has_model=True)
