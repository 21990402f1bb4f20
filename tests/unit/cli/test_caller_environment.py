"""The variables and rules that an agent on a private server gets from its user."""

import json
import os
from types import SimpleNamespace

import pytest

from oah.adapters.agents.drivers.agent_files import update_home_files
from oah.adapters.agents.drivers.coding_agent import warn_of_replaced_rules
from oah.adapters.agents.profiles import load_profiles
from oah.cli.commands.start.caller_environment import CallerEnvironment
from oah.cli.commands.start.user_settings import describe_unapplied_rules
from oah.core.dialogue.launch import Launch
from oah.core.policy.caller import CALLER_SECRET, Caller, apply_login, combine_environment
from oah.errors import AgentError, InvalidRequest

KEY, TOKEN, URL = "ANTHROPIC_API_KEY", "ANTHROPIC_AUTH_TOKEN", "ANTHROPIC_BASE_URL"
A, B = "http://127.0.0.1:1", "http://127.0.0.1:2"
BEDROCK = "CLAUDE_CODE_USE_BEDROCK"
HEADERS = "ANTHROPIC_CUSTOM_HEADERS"
STORED = {"secret": "STORED"}
SETTINGS, RULES = ".claude/settings.json", ".codex/rules/default.rules"


@pytest.fixture(scope="module")
def profiles():
    return load_profiles()


class User:
    """Runs the decisions of `oah exec` and its worker, without either process."""

    def __init__(self, home, profiles, monkeypatch):
        self.home, self.profiles, self.monkeypatch = home, profiles, monkeypatch

    def write(self, name, content):
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        (self.home / name).write_text(content if isinstance(content, str) else json.dumps(content))

    def export(self, variables, agent="claude-code-acp"):
        self.monkeypatch.setattr(os, "environ", {"HOME": str(self.home), **variables})
        return CallerEnvironment(agent, self.profiles[agent])

    def create(self, exported, *, agent="claude-code-acp", defaults=None, **spec):
        fields = self.export(exported, agent).session_fields(spec, defaults or {})
        env = (defaults or {}) | fields["env"]
        return {"id": "ses_1", "agent": agent, "metadata": {}, **spec, **fields, "env": env}

    def serve(self, session, exported):
        shown = {**session, "env": dict.fromkeys(session["env"])}
        secrets = self.export(exported, session["agent"]).worker_secrets(shown, self.home)
        return Caller.decode(secrets[CALLER_SECRET]), secrets

    def launch(self, session, exported):
        """Update the agent's home as a worker does, and return it."""
        caller, home = apply_login(SimpleNamespace(**session), self.serve(session, exported)[0]), self.home / "agent"
        home.mkdir(exist_ok=True)
        files = {"home_files": caller.home_files, "home_links": caller.home_links}
        update_home_files(SimpleNamespace(home=home, uid=None, gid=None, **files))
        return home

    def agent_env(self, session, exported):
        caller, secrets = self.serve(session, exported)
        caller = apply_login(SimpleNamespace(**session), caller)
        values, env = secrets | {"STORED": "stored"}, combine_environment(SimpleNamespace(**session), caller)
        return {name: value if isinstance(value, str) else values[value["secret"]] for name, value in env.items()}


@pytest.fixture
def user(tmp_path, profiles, monkeypatch):
    monkeypatch.setattr("subprocess.run", lambda *_, **__: SimpleNamespace(stdout=b""))
    return User(tmp_path, profiles, monkeypatch)


@pytest.mark.parametrize(
    ("first", "own", "second", "expected"),
    [
        ({KEY: "a", URL: A}, {}, {KEY: "b", URL: A + "/"}, {KEY: "b", URL: A}),
        ({}, {}, {KEY: "a"}, {KEY: "a"}),
        ({KEY: "a"}, {}, {TOKEN: "b"}, {TOKEN: "b"}),
        ({KEY: "a"}, {URL: A}, {KEY: "a"}, {KEY: "a", URL: A}),
        ({KEY: "a"}, {URL: A, TOKEN: STORED}, {KEY: "a"}, {TOKEN: "stored", URL: A}),
        ({URL: A}, {KEY: STORED}, {TOKEN: "b", URL: B}, {KEY: "stored", URL: A}),
    ],
)
def test_each_prompt_gets_the_current_keys(user, first, own, second, expected):
    assert user.agent_env(user.create(first, env=own), second) == expected


@pytest.mark.parametrize(
    ("first", "own", "second"),
    [
        ({KEY: "a", URL: A}, {}, {KEY: "b", URL: B}),
        ({KEY: "a", URL: A}, {}, {KEY: "b"}),
        ({KEY: "a"}, {}, {KEY: "b", URL: B}),
        ({}, {}, {KEY: "b", URL: B}),
        ({KEY: "b", URL: B}, {URL: A}, {KEY: "b", URL: B}),
    ],
)
def test_key_is_not_sent_to_another_endpoint(user, first, own, second):
    with pytest.raises(AgentError, match=f"{KEY} was not sent, because {URL}"):
        user.agent_env(user.create(first, env=own), second)


def test_session_of_an_earlier_release_keeps_the_endpoint_from_its_option(user):
    session = {**user.create({KEY: "a"}, env={URL: A}), "metadata": {}}
    assert user.agent_env(session, {KEY: "b"}) == {KEY: "b", URL: A}


def test_stored_key_on_a_running_server_gets_no_exported_endpoint(user):
    assert user.export({URL: B, TOKEN: "b"}).session_fields({"env": {KEY: STORED}}, {}, shared=True) == {}


@pytest.mark.parametrize(
    ("first", "own", "second", "applies"),
    [
        ({}, {}, {}, True),
        ({URL: A}, {}, {URL: A}, True),
        ({KEY: "a"}, {}, {}, True),
        ({}, {}, {KEY: "a"}, False),
        ({}, {KEY: STORED}, {}, False),
        ({}, {URL: A}, {}, False),
        ({URL: A}, {}, {}, False),
    ],
)
def test_stored_login_applies_without_a_key_and_only_at_the_users_endpoint(user, first, own, second, applies):
    user.write(".claude/.credentials.json", {})
    env = user.agent_env(user.create(first, env=own), second)
    assert env.get("CLAUDE_SECURESTORAGE_CONFIG_DIR") == (str(user.home / ".claude") if applies else None)


def test_codex_login_is_linked_with_its_gateway_until_a_key_replaces_it(user):
    user.write(".codex/auth.json", {})
    provider = f'base_url = "{A}", requires_openai_auth = true'
    user.write(".codex/config.toml", f'model_provider = "own"\nmodel_providers.own = {{{provider}}}')
    session = user.create({}, agent="codex")
    for _ in range(2):
        directory = user.launch(session, {}) / ".codex"
        assert (directory / "auth.json").readlink() == user.home / ".codex/auth.json"
        assert provider in (directory / "config.toml").read_text()
    user.launch(session, {"OPENAI_API_KEY": "a"})
    assert list(directory.iterdir()) == []


@pytest.mark.parametrize("as_option", [False, True])
def test_codex_home_is_linked_without_its_allow_rules(user, as_option):
    for name in ("auth.json", "config.toml"):
        user.write(f"own/{name}", "")
    user.write("own/rules/default.rules", "prefix_rule(['ls'])\nprefix_rule(['rm'], decision='forbidden')")
    variable = {"CODEX_HOME": str(user.home / "own")}
    session = user.create({}, agent="codex", env=variable) if as_option else user.create(variable, agent="codex")
    directory = user.launch(session, {}) / ".codex"
    assert user.agent_env(session, variable) == {}
    assert sorted(path.name for path in directory.iterdir() if path.is_symlink()) == ["auth.json", "config.toml"]
    rules = (directory / "rules/user.rules").read_text()
    assert "'rm'" in rules and "'ls'" not in rules


@pytest.mark.parametrize(
    ("rule", "asked", "blocks"),
    [
        ("Read(src/**)", False, False),
        ("Read(//project/src/**)", False, False),
        ("Read(//etc/**)", True, False),
        ("Read(//**)", False, True),
        ("Read(../**)", False, True),
        ("Grep", False, True),
    ],
)
def test_loaded_rule_allows_no_read_outside_the_directory(user, rule, asked, blocks):
    user.write("own/settings.json", {"permissions": {"allow": [rule]}})
    rules = user.serve(user.create({"CLAUDE_CONFIG_DIR": str(user.home / "own")}, cwd="/project"), {})[0].rules
    assert ("ask" in rules, "blockReadsOutsideWorkingDirectories" in rules) == (asked, blocks)


def test_default_key_is_not_sent_to_an_exported_endpoint(user):
    with pytest.raises(InvalidRequest, match="defaults have a key"):
        user.create({URL: B}, defaults={KEY: STORED, URL: A})


def test_child_session_gets_the_proxy_but_no_key(user):
    caller, _ = user.serve(user.create({KEY: "a"}), {KEY: "a", "https_proxy": A})
    assert combine_environment(SimpleNamespace(id="ses_2", env={URL: B}), caller) == {"https_proxy": A, URL: B}


@pytest.mark.parametrize(
    ("agent", "variable", "name", "content"),
    [
        ("claude-code-acp", URL, SETTINGS, {"env": {URL: A}}),
        ("codex", "OPENAI_BASE_URL", ".codex/config.toml", f'openai_base_url = "{A}"'),
        (
            "codex",
            "OPENAI_BASE_URL",
            ".codex/config.toml",
            f'model_provider = "own"\n[model_providers.own]\nbase_url = "{A}"\nenv_key = "OPENAI_API_KEY"',
        ),
    ],
)
def test_gateway_in_unused_settings_must_be_exported(user, agent, variable, name, content):
    user.write(name, content)
    with pytest.raises(InvalidRequest, match=f"send the key to {A}"):
        user.create({KEY: "a", "OPENAI_API_KEY": "a"}, agent=agent)
    assert user.create({variable: A}, agent=agent)["env"] == {variable: A}


def test_proxy_and_certificates_are_current_and_not_stored(user):
    session = user.create({"HTTPS_PROXY": A}, env={"NO_PROXY": "own"})
    passed = {"HTTPS_PROXY": "http://me:password@127.0.0.1:2", "NODE_EXTRA_CA_CERTS": "/ca.pem"}
    exported = {**passed, "NO_PROXY": "other", "DATABASE_URL": "private"}
    assert session["env"] == {"NO_PROXY": "own"}
    assert user.agent_env(session, exported) == {**passed, "NO_PROXY": "own"}
    assert user.serve(session, exported)[0].env["HTTPS_PROXY"] == {"secret": "CALLER_HTTPS_PROXY"}


def test_claude_gets_restrictions_and_other_settings_are_reported_once(user, capsys):
    permissions = {"deny": ["Read(~/.ssh/**)", "Edit(//etc/**)"], "ask": ["Bash(git push:*)"], "allow": ["Bash"]}
    user.write(SETTINGS, {"permissions": permissions, "hooks": {}})
    user.write("repo/.claude/settings.local.json", {"permissions": {"deny": ["WebFetch"]}})
    session = user.create({}, worktree={"repo": str(user.home / "repo")})
    deny = ["Read(~/.ssh/**)", f"Read(/{user.home}/.ssh/**)", "Edit(//etc/**)", "WebFetch"]
    for _ in range(2):
        assert user.serve(session, {})[0].rules == {"deny": deny, "ask": ["Bash(git push:*)"]}
    assert capsys.readouterr().err.count("settings.json: permissions.allow, hooks\n") == 1
    assert "does not apply your rules" in describe_unapplied_rules("claude-code-headless")
    assert [describe_unapplied_rules(agent) for agent in ("codex", "shell", "custom")] == [None] * 3


@pytest.mark.parametrize(
    ("level", "asked"),
    [(None, ["Bash(rm:*)", "Edit(src/**)"]), ("edit", ["Bash(rm:*)"]), ("all", None)],
)
def test_loaded_allow_rules_are_overridden_also_without_the_variable(user, level, asked):
    user.write("own/settings.json", {"permissions": {"allow": ["Bash(rm:*)", "Edit(src/**)", "Read"]}})
    session = user.create({"CLAUDE_CONFIG_DIR": str(user.home / "own")}, permissions=level)
    assert user.serve(session, {})[0].rules.get("ask") == asked


@pytest.mark.parametrize("agent", ["claude-code", "claude-code-headless"])
def test_rules_argument_repeats_the_hooks(profiles, agent):
    launch, rules = Launch(), {"deny": ['Bash(echo "{value}")']}
    launch.add(profiles[agent].options.tool_hook)
    launch.add(profiles[agent].options.user_rules, data=rules)
    hooks, settings = (json.loads(each.removeprefix("--settings=")) for each in launch.argv)
    assert settings == {**hooks, "permissions": rules}


def test_codex_gets_current_rules_without_those_that_allow(user):
    forbid = "prefix_rule(['rm'], decision='forbidden')"
    user.write(RULES, f"prefix_rule(['ls'])\nprefix_rule(['git'], 'allow')\n{forbid}")
    session, copy = user.create({}, agent="codex"), user.home / "agent/.codex/rules/user.rules"
    user.launch(session, {})
    assert [line for line in copy.read_text().splitlines() if "prefix_rule" in line] == [forbid]
    user.write(RULES, "")
    user.launch(session, {})
    assert not copy.exists()


@pytest.mark.parametrize(
    ("name", "content"),
    [
        (SETTINGS, '{"permissions": {"deny": ["Bash"],}}'),
        (SETTINGS, '{"permissions": {"deny": "Bash"}}'),
        (SETTINGS, '[{"permissions": {}}]'),
        (f"{SETTINGS}/file", ""),
        (RULES, "prefix_rule(['rm'], decision="),
        (RULES, "prefix_rule(['rm'], decision=chosen)"),
        (RULES, "rule = prefix_rule\nrule(['rm'], decision='forbidden')"),
    ],
)
def test_unreadable_rules_stop_the_command(user, name, content):
    user.write(name, content)
    with pytest.raises(InvalidRequest, match=name.removesuffix("/file")):
        user.create({}, agent="codex" if name == RULES else "claude-code-acp")


@pytest.mark.parametrize(
    ("private", "exported", "stored", "advice"),
    [
        (True, {}, {}, f"export {KEY}, or log in with the program itself"),
        (True, {TOKEN: "a"}, {}, f"check {TOKEN}"),
        (True, {}, {"CLAUDE_CONFIG_DIR": None}, "log in with the program"),
        (False, {KEY: "a"}, {}, f"run `oah secret set {KEY}`, then start a new session with --secret {KEY}"),
        (False, {}, {KEY: None}, f"check the session's {KEY}"),
    ],
)
def test_authentication_advice_fits_the_server(user, private, exported, stored, advice):
    assert advice in user.export(exported).explain_key({"env": stored, "metadata": {}}, private=private)


@pytest.mark.parametrize(
    ("arguments", "warned"), [("--settings mine.json", True), ("--settings={}", True), ("--verbose", False)]
)
def test_arguments_that_replace_the_rules_cause_a_warning(profiles, arguments, warned):
    warnings = warn_of_replaced_rules(SimpleNamespace(env={"OAH_AGENT_ARGS": arguments}), profiles["claude-code"])
    assert warnings == (
        ("your deny and ask rules do not apply, because OAH_AGENT_ARGS sets --settings",) if warned else ()
    )


@pytest.mark.parametrize("agent", ["claude-code-acp", "claude-code", "claude-code-headless"])
@pytest.mark.parametrize("name", [BEDROCK, "CLAUDE_CODE_USE_FOUNDRY", "CLAUDE_CODE_USE_VERTEX"])
@pytest.mark.parametrize("keys", [{}, {KEY: "a"}])
def test_session_that_would_ignore_the_selected_provider_is_refused(user, agent, name, keys):
    user.write(".claude/.credentials.json", {})
    session = user.create(keys, agent=agent)
    with pytest.raises(InvalidRequest, match=f"environment selects a provider with {name}"):
        user.serve(session, {**keys, name: "1"})
    user.write(SETTINGS, {"env": {name: True}})
    with pytest.raises(InvalidRequest, match=f"settings select a provider with {name}"):
        user.serve(session, keys)


@pytest.mark.parametrize(
    ("value", "own"), [("0", {}), ("false", {}), ("1", {BEDROCK: "1"}), ("1", {BEDROCK: "0"}), ("1", {KEY: "own"})]
)
def test_session_may_choose_its_provider(user, value, own):
    assert user.agent_env(user.create({BEDROCK: value}, env=own), {BEDROCK: value}) == own


def test_login_does_not_replace_an_exported_key_after_another_provider_was_selected(user):
    user.write(".claude/.credentials.json", {})
    assert user.agent_env(user.create({KEY: "a"}), {BEDROCK: "1"}) == {}


def test_checkouts_provider_is_followed_there_but_refused_in_a_worktree(user):
    user.write("repo/.claude/settings.local.json", {"env": {BEDROCK: "1"}})
    assert user.agent_env(user.create({}, cwd=str(user.home / "repo")), {}) == {}
    with pytest.raises(InvalidRequest, match=BEDROCK):
        user.serve(user.create({}, worktree={"repo": str(user.home / "repo")}), {})


def test_headers_reach_only_the_users_endpoint_and_are_not_stored(user):
    exported = {URL: A, HEADERS: "X-Team: one"}
    session = user.create(exported)
    assert "X-Team" not in json.dumps(session)
    assert user.agent_env(session, exported) == exported
    assert user.agent_env(session, {**exported, URL: B}) == {URL: A}
    user.write(SETTINGS, {"env": exported})
    assert user.agent_env(session, {URL: A}) == exported
    assert user.agent_env(user.create({URL: B}), {URL: B}) == {URL: B}
