"""Which sessions run as their user, and what their agents inherit."""

import json
import os
import re
import socket
import subprocess
from types import SimpleNamespace

import pytest

from oah.adapters.agents.drivers.user_home import build_variables, update_links
from oah.adapters.agents.profiles import load_profiles
from oah.cli.commands.start.exec_options import ExecOptions
from oah.cli.commands.start.handover import build_handover
from oah.cli.commands.start.user_environment import UserEnvironmentReader, choose_environment
from oah.core.dialogue.launch import plan_launch
from oah.core.model.sessions.user_configuration import UserConfiguration
from oah.core.model.sessions.user_environment import EnvironmentChoice, UserEnvironment
from oah.core.policy.sessions.user_environment import select_variables
from oah.errors import InvalidRequest
from oah.runtime.exec_records import ExecRecords

CLAUDE, CODEX = "claude-code-acp", "codex-acp"
PROFILES = load_profiles()


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path)})
    return tmp_path


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content if isinstance(content, str) else json.dumps(content))


def session(**fields):
    return {"cwd": "/project", "env": {}, "metadata": {}, **fields}


def read(agent=CLAUDE, *, passed=(), **fields):
    reader = UserEnvironmentReader(session(**fields), PROFILES[agent])
    return reader.read(EnvironmentChoice(mode="automatic", passed=passed)), "\n".join(reader.notices)


@pytest.mark.parametrize(
    ("agent", "fields", "exported", "flag", "mode"),
    [
        (CLAUDE, {}, {}, None, "automatic"),
        ("codex-headless", {"cwd": None, "worktree": {"repo": "/project"}}, {}, None, "automatic"),
        (CLAUDE, {}, {}, "clean", "clean"),
        (CLAUDE, {}, {"CI": "1"}, None, "clean"),
        (CLAUDE, {}, {"CI": "1"}, "user", "user"),
        (CLAUDE, {"allowed_hosts": []}, {}, None, "clean"),
        (CLAUDE, {"cwd": None, "repository": {"url": "x"}}, {}, None, "clean"),
        (CLAUDE, {"env": {"HOME": None}}, {}, None, "clean"),
        ("shell", {}, {}, None, "clean"),
        ("shell", {}, {}, "user", "user"),
    ],
)
def test_new_session_gets_its_mode(home, agent, fields, exported, flag, mode):
    os.environ.update(exported)
    assert choose_environment(session(**fields), PROFILES[agent], ExecOptions(environment=flag), None).mode == mode


def test_older_session_stays_clean_until_the_user_chooses(home):
    records = ExecRecords(home)
    records.add("ses_1", "default")

    def choose(**options):
        earlier = records.get_environment("ses_1")
        records.add("ses_1", "default")
        records.set_environment(
            "ses_1", choose_environment(session(), PROFILES[CLAUDE], ExecOptions(**options), earlier)
        )
        return records.get_environment("ses_1")

    assert choose().mode == "clean"
    with pytest.raises(InvalidRequest, match="clean environment"):
        choose(pass_env=("A",))
    assert choose(environment="user", pass_env=("A",)) == choose() == EnvironmentChoice(mode="user", passed=("A",))


@pytest.mark.parametrize(
    "variable",
    [
        "GH_TOKEN=a",
        "AWS_SECRET_ACCESS_KEY=/a",
        "PGPASSWORD=a",
        "MYSQL_PWD=a",
        "npm_config__authToken=a",
        "SLACK_WEBHOOK=https://hooks.test/secret",
        "WORK=ghp_dummy",
        "SSHPASS=a",
        "DBPASS=a",
        'SERVICES={"db": {"password": "a"}}',
        "MAVEN_OPTS=-Xmx1g -Dsonar.token=a",
    ],
)
def test_credential_is_withheld_unless_it_is_passed(variable):
    name, value = variable.split("=", 1)
    assert select_variables({name: value}, excluded=(), passed=()) == ({}, [name])
    assert select_variables({name: value}, excluded=(), passed=(name,)) == ({name: value}, [])


def test_other_variables_pass():
    names = (
        "SSH_AUTH_SOCK GIT_AUTHOR_NAME GIT_ASKPASS KEYTIMEOUT MAX_THINKING_TOKENS PASSWORD_STORE_DIR GIT_CONFIG_KEY_0"
    )
    names += " PROXY_BYPASS"
    shell = dict.fromkeys(names.split(), "1") | {"DATABASE_URL": "postgres://app@localhost/app"}
    assert select_variables(shell | {"OAH_API_KEY": "1", "OLDPWD": "/"}, excluded=(), passed=()) == (shell, [])


def test_withheld_git_setting_leaves_the_numbering_intact():
    shell = {"GIT_CONFIG_COUNT": "1", "GIT_CONFIG_KEY_0": "http.extraHeader", "GIT_CONFIG_VALUE_0": "Authorization: a"}
    kept = shell | {"GIT_CONFIG_KEY_0": "oah.withheld", "GIT_CONFIG_VALUE_0": "true"}
    assert select_variables(shell, excluded=(), passed=()) == (kept, ["GIT_CONFIG_VALUE_0"])


def test_inherited_variables_choose_no_provider(home):
    del os.environ["PYTEST_CURRENT_TEST"]
    os.environ.update(ANTHROPIC_API_KEY="a", CLAUDE_CODE_USE_BEDROCK="1", GH_TOKEN="a", NPM_TOKEN="b")
    write(home / ".claude/settings.json", {"env": {"ANTHROPIC_BASE_URL": "http://127.0.0.1:9", "JOBS": 2}})
    user, notices = read(passed=("NPM_TOKEN", "ANTHROPIC_API_KEY"))
    assert (user.variables, user.credentials) == ({"HOME": str(home), "JOBS": "2", "NPM_TOKEN": "b"}, ["NPM_TOKEN"])
    assert notices.startswith("withholding GH_TOKEN from")


def test_notices_tell_a_lead_from_its_children(home, capsys):
    os.environ["OPENAI_API_KEY"] = "dummy-key"
    records = ExecRecords(home)
    records.add("ses_1", "default")
    records.set_environment("ses_1", EnvironmentChoice(mode="user"))
    build_handover(session(id="ses_1", cwd=str(home), agent="claude-code-direct", delegate_to=["codex-direct"]), home)
    notices = capsys.readouterr().err
    assert "withholding OPENAI_API_KEY from the lead, claude-code-direct;" in notices
    assert "passing OPENAI_API_KEY from your environment to the children that run codex-direct" in notices


def test_projects_servers_apply_and_a_broken_one_does_not_stop_the_agent(home):
    servers = {
        "notes": {"command": "${HOME}/notes"},
        "off": {"command": "off"},
        "odd": {"command": 1},
        "forge": {"url": "http://127.0.0.1:9", "headers": {"a": "${GH_TOKEN}"}},
    }
    project = {"mcpServers": {"local": {"command": "local"}}, "disabledMcpServers": ["off"]}
    write(home / ".claude.json", {"mcpServers": servers, "projects": {"/project": project}})
    launch = plan_launch(PROFILES[CLAUDE].options, {}, {}, mcp_file="", user=read()[0])
    assert [each["command"] for each in launch.mcp_servers.values()] == [f"{home}/notes", "local"]
    assert launch.warnings == ["your MCP server forge was not started, because it needs --pass-env GH_TOKEN"]


def test_servers_credentials_and_approvals_stay_off_the_command_line(home):
    server = 'url = "http://127.0.0.1:9"\nhttp_headers.a = "hidden"\ndisabled_tools = ["drop"]'
    write(home / ".codex/config.toml", f'[mcp_servers.db]\n{server}\ntools.query.approval_mode = "approve"')
    launch = plan_launch(PROFILES["codex"].options, {}, {}, mcp_file="", user=read("codex")[0])
    assert [word in str(launch.argv) for word in ("drop", "hidden", "approve")] == [True, False, False]
    assert list(launch.env.values()) == ["hidden"]


def test_damaged_settings_are_reported(home):
    write(home / ".codex/config.toml", "[mcp")
    assert "config.toml, which cannot be parsed" in read(CODEX)[1]


def test_links_follow_the_users_files_and_leave_with_the_mode(home):
    def start(user):
        spec = SimpleNamespace(home=home / "own", user=user, own_permissions=None, uid=None, gid=None)
        update_links(spec, PROFILES[CLAUDE].user_settings)
        return {each.name for each in (home / "own").rglob("*.md")}

    for name in (".claude/CLAUDE.md", ".claude/agents/helper.md", "own/.claude/agents/written.md"):
        write(home / name, "---\nname: helper\n---")
    assert start(read()[0]) == {"CLAUDE.md", "helper.md", "written.md"}
    write(home / ".claude/agents/helper.md", "---\npermissionMode: acceptEdits\n---")
    user, notices = read()
    assert (start(user), "not using the subagent" in notices) == ({"CLAUDE.md", "written.md"}, True)
    assert (start(None), (home / ".claude/CLAUDE.md").exists()) == ({"written.md"}, True)


def test_worktree_gets_the_checkouts_ignored_instructions(home):
    write(home / "project/CLAUDE.local.md", "Use port 81.")
    assert read(cwd=None, worktree={"repo": str(home / "project")})[0].instructions == "Use port 81."
    assert read(cwd=str(home / "project"))[0].instructions == ""


@pytest.mark.parametrize(
    ("name", "content", "is_used"),
    [
        ("a.md", b'---\n"permissionMode": bypassPermissions\n---', False),
        ("a.md", b"---\n  name: a\n  permissionMode: >-\n    acceptEdits\n---", False),
        ("a.md", b"---\n{name: a, hooks: {}}\n---", False),
        ("a.md", b"---\npermissionMode: bypassPermissions\n---\ncaf\xe9", False),
        ("a.md", b"---\ndescription: Reviews hooks\npermissionMode: 'plan' # safe\n---\nhooks: read them", True),
        ("a.toml", b'"sandbox_mode" = """danger-full-access"""', False),
        ("a.toml", b'[mcp_servers.db]\ndefault_tools_approval_mode = "approve"', False),
        ("a.toml", b"[sandbox", False),
        ("a.toml", b'name = "a"\nsandbox_mode = "read-only"', True),
    ],
)
def test_subagent_is_used_only_if_it_clearly_approves_nothing(home, name, content, is_used):
    agent, directory = (CLAUDE, ".claude") if name.endswith(".md") else (CODEX, ".codex")
    (home / directory / "agents").mkdir(parents=True)
    (home / directory / "agents" / name).write_bytes(content)
    user, notices = read(agent)
    assert (f"agents/{name}" in user.links, name not in notices) == (is_used, is_used)


def test_subagents_in_a_linked_directory_are_used(home):
    write(home / "dotfiles/helper.md", "---\nname: helper\n---")
    (home / "dotfiles/loop").symlink_to(".")
    (home / ".claude/agents").mkdir(parents=True)
    (home / ".claude/agents/team").symlink_to(home / "dotfiles")
    assert [name for name in read()[0].links if name.startswith("agents")] == ["agents/team/helper.md"]


def test_servers_keep_the_approval_modes_that_ask(home):
    tools = 'tools.drop.approval_mode = "prompt"\ntools.query.approval_mode = "approve"'
    write(
        home / ".codex/config.toml",
        f'[mcp_servers.db]\ncommand = "db"\ndefault_tools_approval_mode = "prompt"\n{tools}',
    )
    assert read(CODEX)[0].mcp_servers["db"] == {
        "command": "db",
        "default_tools_approval_mode": "prompt",
        "tools": {"drop": {"approval_mode": "prompt"}, "query": {}},
    }


@pytest.mark.parametrize(
    ("agent", "file", "content"),
    [
        (CLAUDE, ".claude.json", {"mcpServers": {"odd": {"command": "a", "env": {"PORT": 81}}}}),
        (CLAUDE, ".claude.json", {"projects": {"/project": {"mcpServers": {"odd": 1}, "disabledMcpServers": 1}}}),
        (CODEX, ".codex/config.toml", '[mcp_servers.odd]\ncommand = "a"\nargs = "-v"'),
        (CODEX, ".codex/config.toml", '[mcp_servers.odd]\ncommand = "a"\nadded = 2026-01-31'),
    ],
)
def test_invalid_server_is_named(home, agent, file, content):
    write(home / file, content)
    user, notices = read(agent)
    assert UserEnvironment.decode(user.encode()).mcp_servers == {}
    assert f"not using the MCP server odd in {home / file}" in notices


def test_server_that_needs_a_withheld_variable_is_named(home):
    os.environ.update(GH_TOKEN="a")
    write(home / ".codex/config.toml", '[mcp_servers.forge]\ncommand = "forge"\nenv_vars = ["GH_TOKEN", "HOME"]')
    assert "your MCP server forge needs --pass-env GH_TOKEN" in read(CODEX)[1]
    assert "forge" not in read(CODEX, passed=("GH_TOKEN",))[1]


@pytest.fixture
def linked_worktree(home):
    """The user's own second worktree of `~/project`."""
    write(home / "project/.git/worktrees/second/commondir", "../..\n")
    write(home / "second/.git", f"gitdir: {home}/project/.git/worktrees/second\n")
    return home / "second"


def test_users_own_worktree_gets_the_servers_of_the_main_checkout(home, linked_worktree):
    write(home / ".claude.json", {"projects": {str(home / "project"): {"mcpServers": {"db": {"command": "db"}}}}})
    assert list(read(cwd=str(linked_worktree / "src"))[0].mcp_servers) == ["db"]


def test_model_is_told_the_real_path_of_the_global_instructions(home):
    for name in ("CLAUDE.md", "commands/fix.md"):
        write(home / ".claude" / name, "Be brief.")
    assert re.findall(r"/\S+\.md", read()[0].instructions) == [f"{home}/.claude/CLAUDE.md"]


def test_variable_that_is_not_utf8_is_left_out(home):
    os.environ.update(GREETING="caf\udce9")
    user, notices = read()
    assert ("GREETING" in user.variables, "GREETING" in notices) == (False, True)


def test_agent_gets_the_users_umask(home):
    os.umask(0o007)
    assert UserEnvironment.decode(read()[0].encode()).umask == 0o007
    assert os.umask(0o022) == 0o007


@pytest.mark.parametrize("agent", ["codex", "codex-acp", "codex-headless"])
def test_codex_starts_no_login_shell_in_the_users_home(home, agent):
    def plan(user):
        return str(plan_launch(PROFILES[agent].options, {}, {}, mcp_file="", user=user))

    assert ("allow_login_shell" in plan(read(agent)[0]), "allow_login_shell" in plan(None)) == (True, False)


def test_worktree_gets_the_instructions_above_its_checkout(home):
    write(home / "work/CLAUDE.md", "Company rules.")
    write(home / "work/app/CLAUDE.md", "Tracked rules.")
    write(home / "work/app/CLAUDE.local.md", "Own rules.")
    user, _ = read(cwd=None, worktree={"repo": str(home / "work/app")})
    assert user.instructions == "Company rules.\n\nOwn rules."


def test_agents_bash_does_not_export_a_withheld_variable_again(home):
    write(home / ".bashrc", "export GH_TOKEN=a")
    os.environ.update(GH_TOKEN="a", SHLVL="1")
    env = build_variables(SimpleNamespace(user=read()[0]), None, os.defpath)
    ours, theirs = socket.socketpair()  # Node gives its children sockets instead of pipes.
    with ours, theirs:
        assert subprocess.check_output(["bash", "-c", "echo ${GH_TOKEN-unset}"], stdin=theirs, env=env) == b"unset\n"


@pytest.mark.parametrize("agent", ["claude-code", "claude-code-acp", "claude-code-headless"])
def test_claude_unsets_withheld_variables_unless_the_user_has_a_script(home, agent):
    def plan():
        return plan_launch(PROFILES[agent].options, {}, {}, mcp_file="", user=read(agent)[0], unset_file="unset.sh")

    os.environ.update({"GH_TOKEN": "a", "npm_config_//host/:_authToken": "a"})
    assert (plan().env, read(agent)[0].format_unset_script()) == ({"CLAUDE_ENV_FILE": "unset.sh"}, "unset GH_TOKEN\n")
    os.environ.update(CLAUDE_ENV_FILE="own.sh")
    assert plan().env == {}


@pytest.mark.parametrize(
    ("variable", "passed"),
    [
        ("DATABASE_URL=postgresql://app:se,cr@t@db.test/app_test", "postgresql://db.test/app_test"),
        ("PIP_INDEX_URL=https://sometoken@index.test/simple", "https://index.test/simple"),
        ("REDIS_URL=redis://:secret@cache.test:6380/1", "redis://cache.test:6380/1"),
        ("GOPROXY=https://a:b@one.test,https://c:d@two.test,direct", "https://one.test,https://two.test,direct"),
        ("DB=jdbc:postgresql://db.test/app?password=secret&ssl=true", "jdbc:postgresql://db.test/app?ssl=true"),
        ("DB=Password=a secret;Server=db.test;Database=app", "Server=db.test;Database=app"),
        ('DB=Server=db.test;Password="a;b";Database=app', "Server=db.test;Database=app"),
        ("DB=host=db.test password='a b' dbname=app", "host=db.test dbname=app"),
        ("KEY_VAULT_URL=https://vault.test:8200/v1/secret", "https://vault.test:8200"),
        ("AUTH_URL=https://user:1234/5@auth.test", None),
        ("GIT_CONFIG_KEY_0=url.https://a:b@git.test/.insteadOf", "url.https://git.test/.insteadOf"),
    ],
)
def test_address_passes_without_its_credentials(variable, passed):
    name, value = variable.split("=", 1)
    assert select_variables({name: value}, excluded=(), passed=()) == ({name: passed} if passed else {}, [name])


def test_model_and_shell_learn_what_is_withheld(home):
    os.environ.update(GH_TOKEN="a", DATABASE_URL="postgres://app:secret@db.test/app")
    user, _ = read()
    assert "the credentials in DATABASE_URL, GH_TOKEN" in user.instructions
    assert user.format_unset_script() == "export DATABASE_URL=postgres://db.test/app\nunset GH_TOKEN\n"


def test_stored_names_pass_and_a_stored_value_is_not_shown(home):
    os.environ.update(GH_TOKEN="a", NPM_TOKEN="b", PYPI_TOKEN="c")
    write(home / ".config/oah/pass-env", "\ufeff# Registries\r\nGH_TOKEN, NPM_TOKEN\r\nPYPI_TOKEN=hidden\r\n")
    user, notices = read()
    assert (user.credentials, user.withheld) == (["GH_TOKEN", "NPM_TOKEN"], ["PYPI_TOKEN"])
    assert ("ignoring line 3" in notices, "hidden" in notices) == (True, False)


def test_worktree_with_the_checkouts_virtual_environment_is_reported(home):
    os.environ.update(VIRTUAL_ENV=str(home / "project/.venv"))
    user, notices = read(cwd=None, worktree={"repo": str(home / "project")})
    assert ("main checkout" in notices, "main checkout" in user.instructions) == (True, True)
    assert read(cwd=str(home / "project"))[1] == ""


def configure(agent, *, owner="", **fields):
    reader = UserEnvironmentReader(session(**fields, own_permissions=True), PROFILES[agent])
    reader.read(EnvironmentChoice(mode="automatic", owner=owner))
    return reader.configuration and UserConfiguration.decode(reader.configuration.encode())


def test_claudes_settings_pass_unless_they_approve_or_the_project_replaces_them(home):
    permissions = {"allow": ["Bash"], "additionalDirectories": ["/"], "defaultMode": "acceptEdits"}
    approving = {"permissions": permissions, "sandbox": {}, "enabledPlugins": {}, "enableAllProjectMcpServers": True}
    others = {"futureKey": 1, "language": "fr", "cleanupPeriodDays": 1, "apiKeyHelper": "a"}
    write(home / ".claude/settings.json", approving | others)
    write(home / "project/.claude/settings.json", {"language": "de"})
    fields = {"cwd": str(home / "project")}
    memory = f"{home}/.claude/projects/{re.sub('[^a-zA-Z0-9]', '-', fields['cwd'])}/memory"
    assert configure(CLAUDE, **fields) == UserConfiguration(settings={"futureKey": 1, "autoMemoryDirectory": memory})
    own = configure("claude-code-direct", owner="me", **fields).own
    assert own.settings == approving | {"futureKey": 1, "language": "fr", "autoMemoryDirectory": memory}
    assert configure("claude-code") is configure(CLAUDE, env={"CLAUDE_CONFIG_DIR": "a"}) is None


def test_empty_git_directory_above_a_project_does_not_move_its_memory(home):
    (home / "work/.git").mkdir(parents=True)
    (home / "work/project").mkdir()
    memory = configure(CLAUDE, cwd=str(home / "work/project")).settings["autoMemoryDirectory"]
    assert memory.endswith("-work-project/memory")


def test_codexs_settings_pass_unless_they_approve(home):
    config = """
        profile = "deep"
        approval_policy = "never"
        model_instructions_file = "own.md"
        features = {plugins = true, memories = true, undo = true}
        profiles.deep = {model_reasoning_effort = "high", sandbox_mode = "danger-full-access"}
        mcp_servers.db = {command = "db", default_tools_approval_mode = "approve"}
    """
    write(home / ".codex/config.toml", config)
    write(home / ".codex/rules/default.rules", "prefix_rule(['ls'])")
    configuration = configure("codex-direct", owner="me")
    assert configuration.settings == {
        "model_instructions_file": f"{home}/.codex/own.md",
        "model_reasoning_effort": "high",
        "features": {"undo": True},
    }
    assert configuration.own.rules == "prefix_rule(['ls'])"
    added = configuration.own.settings.keys() - configuration.settings.keys()
    assert added == {"approval_policy", "sandbox_mode", "mcp_servers"}


def test_only_the_projects_own_trust_passes(home):
    trusted = {"hasTrustDialogAccepted": True}
    projects = {str(home): trusted, str(home / "project"): {**trusted, "lastCost": 1}, str(home / "other"): trusted}
    write(home / ".claude.json", {"projects": projects})
    own = configure("claude-code-direct", owner="me", cwd=str(home / "project")).own
    assert own.projects == {str(home): trusted, str(home / "project"): trusted}


@pytest.mark.parametrize(
    ("root", "inner", "expected"),
    [("untrusted", "", True), ("trusted", "untrusted", True), ("untrusted", "trusted", False), ("", "", False)],
)
def test_nearest_entry_decides_about_distrust(home, root, inner, expected):
    write(home / "project/.git/HEAD", "")
    (home / "project/.git/objects").mkdir()
    entries = {home / "project": root, home / "project/src": inner}
    lines = (f'projects."{path}".trust_level = "{level}"' for path, level in entries.items() if level)
    write(home / ".codex/config.toml", "\n".join(lines))
    reader = UserEnvironmentReader(session(cwd=str(home / "project/src")), PROFILES["codex"])
    assert reader.distrusts_project() is expected


def test_any_directory_of_instructions_is_linked_but_no_state(home):
    for name in ("output-styles/terse.md", "plans/old.md", "plugins/README.md", "todos/a.json"):
        write(home / ".claude" / name, "")
    assert list(read()[0].links) == ["output-styles/terse.md", ".claude.json"]
