"""The variables and rules that an agent on a private server gets from its user."""

import json
import os
from dataclasses import replace
from types import SimpleNamespace

import pytest

from oah.adapters.agents.drivers.agent_files import update_home_files
from oah.adapters.agents.drivers.coding_agent import warn_of_replaced_rules
from oah.adapters.agents.profiles import load_profiles
from oah.cli.commands.start.caller_environment import CallerEnvironment
from oah.cli.commands.start.user_settings import describe_unapplied_rules
from oah.core.dialogue.config.profile import build_provider_rules
from oah.core.dialogue.launch import Launch
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.policy.providers.caller import apply_login, combine_environment
from oah.errors import AgentError, InvalidRequest

KEY, TOKEN, URL = "ANTHROPIC_API_KEY", "ANTHROPIC_AUTH_TOKEN", "ANTHROPIC_BASE_URL"
A, B = "http://127.0.0.1:1", "http://127.0.0.1:2"
BEDROCK = "CLAUDE_CODE_USE_BEDROCK"
HEADERS = "ANTHROPIC_CUSTOM_HEADERS"
STORED = {"secret": "STORED"}
SETTINGS, RULES = ".claude/settings.json", ".codex/rules/default.rules"
LOCAL = "repo/.claude/settings.local.json"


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
        fields = self.export(exported, agent).session_fields(spec, defaults or {}, self.home)
        env = (defaults or {}) | fields["env"]
        return {"id": "ses_1", "agent": agent, "metadata": {}, **spec, **fields, "env": env}

    def serve(self, session, exported):
        shown = {**session, "env": dict.fromkeys(session["env"])}
        caller_keys = self.export(exported, session["agent"]).build_caller_keys(shown, self.home)
        return caller_keys.caller, caller_keys.keys

    def launch(self, session, exported):
        """Update the agent's home as a worker does, and return it."""
        rules = build_provider_rules(self.profiles[session["agent"]])
        caller = apply_login(SimpleNamespace(**session), self.serve(session, exported)[0], rules)
        home = self.home / "agent"
        home.mkdir(exist_ok=True)
        files = {"home_files": caller.home_files, "home_links": caller.home_links}
        update_home_files(SimpleNamespace(home=home, uid=None, gid=None, **files))
        return home

    def agent_env(self, session, exported):
        caller, secrets = self.serve(session, exported)
        rules = build_provider_rules(self.profiles[session["agent"]])
        caller = apply_login(SimpleNamespace(**session), caller, rules)
        values, env = secrets | {"STORED": "stored"}, combine_environment(SimpleNamespace(**session), caller, rules)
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
    assert user.export({URL: B, TOKEN: "b"}).session_fields({"env": {KEY: STORED}}, {}, user.home, shared=True) == {}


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
    child = SimpleNamespace(id="ses_2", env={URL: B})
    assert combine_environment(child, caller, ProviderRules()) == {"https_proxy": A, URL: B}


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
def test_gateway_in_settings_is_followed_unless_another_is_given(user, agent, variable, name, content):
    user.write(name, content)
    keys = {KEY: "a", "OPENAI_API_KEY": "a"}
    for exported, own, expected in (({}, {}, A), ({variable: B}, {}, B), ({}, {variable: B}, B)):
        env = user.agent_env(user.create(keys | exported, agent=agent, env=own), keys | exported)
        assert env == {variable: expected, variable.replace("BASE_URL", "API_KEY"): "a"}


@pytest.mark.parametrize("in_worktree", [False, True])
def test_projects_address_overrides_the_exported_one(user, capsys, in_worktree):
    user.write(LOCAL, {"env": {URL: B, KEY: "project"}})
    exported = {URL: A, KEY: "personal"}
    checkout = str(user.home / "repo")
    session = user.create(exported, **({"worktree": {"repo": checkout}} if in_worktree else {"cwd": checkout}))
    assert f"uses {B} from your settings instead of the exported {A}" in capsys.readouterr().err
    assert user.agent_env(session, exported) == {URL: B, KEY: "project"}
    user.write(LOCAL, {})
    with pytest.raises(AgentError, match="was not sent"):
        user.agent_env(session, exported)


@pytest.mark.parametrize("address", [{}, {URL: A}])
def test_projects_key_overrides_the_exported_one(user, address):
    user.write(LOCAL, {"env": address | {KEY: "project"}})
    exported = address | {KEY: "personal"}
    session = user.create(exported, cwd=str(user.home / "repo"))
    assert user.agent_env(session, exported) == address | {KEY: "project"}


def test_earlier_session_keeps_its_exported_address_without_the_projects_key(user):
    exported = {URL: A, KEY: "personal"}
    session = user.create(exported, cwd=str(user.home / "repo"))
    user.write(LOCAL, {"env": {URL: B, TOKEN: "project"}})
    assert user.agent_env(session, exported) == exported


def test_stored_key_does_not_follow_the_projects_address(user):
    user.write(LOCAL, {"env": {URL: B}})
    session = user.create({URL: A}, defaults={KEY: STORED}, cwd=str(user.home / "repo"))
    assert user.agent_env(session, {URL: A}) == {URL: A, KEY: "stored"}


def test_option_that_the_project_overrides_is_reported(user, capsys):
    user.write(LOCAL, {"env": {URL: B}})
    user.create({KEY: "a"}, env={URL: A}, cwd=str(user.home / "repo"))
    assert f"only runs with a limit or a bound key use {A}" in capsys.readouterr().err


def test_project_cannot_replace_the_exported_address_of_a_restricted_session(user):
    user.write(LOCAL, {"env": {URL: B}})
    assert user.create({URL: A}, cwd=str(user.home / "repo"), allowed_hosts=[])["env"] == {URL: A}


@pytest.mark.parametrize("settings", [{URL: B}, {BEDROCK: "1", "ANTHROPIC_BEDROCK_BASE_URL": B}])
def test_project_cannot_add_its_provider_to_a_host_list(user, settings):
    user.write(LOCAL, {"env": settings})
    checkout = str(user.home / "repo")
    with pytest.raises(InvalidRequest, match=r"not sent.*localhost:2"):
        user.create({KEY: "a"}, cwd=checkout, allowed_hosts=[])
    assert user.create({KEY: "a"}, cwd=checkout, allowed_hosts=["127.0.0.1:2"])["env"].items() >= settings.items()
    assert user.create({KEY: "a", **settings}, cwd=checkout, allowed_hosts=[])["env"].items() >= settings.items()
    user.write(SETTINGS, {"env": settings})
    assert user.create({KEY: "a"}, cwd=checkout, allowed_hosts=[])["env"].items() >= settings.items()


@pytest.mark.parametrize("address", [{}, {URL: A}])
def test_login_does_not_replace_a_key_helper(user, address):
    user.write(".claude/.credentials.json", {})
    user.write(SETTINGS, {"apiKeyHelper": "company-key"})
    with pytest.raises(InvalidRequest, match="apiKeyHelper"):
        user.create(address)
    for alternative in ({TOKEN: "a"}, {BEDROCK: "1"}, {"CLAUDE_CONFIG_DIR": str(user.home / ".claude")}):
        assert user.create(address | alternative)
    user.write(LOCAL, {"apiKeyHelper": "project-key"})
    assert user.create(address, cwd=str(user.home / "repo"))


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
    ("stored", "options"), [({TOKEN, "OTHER"}, f"--secret {TOKEN}"), ({URL, KEY}, f"--secret {KEY} --secret {URL}")]
)
def test_authentication_advice_names_a_stored_key_with_its_address(user, stored, options):
    advice = user.export({}).explain_key({"env": {}, "metadata": {}}, private=False, stored=stored)
    assert advice.endswith(f"start a new session with {options}") and "oah secret set" not in advice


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
    with pytest.raises(AgentError, match="but the session uses anthropic"):
        user.agent_env(session, {**keys, name: "1"})
    user.write(SETTINGS, {"env": {name: True}})
    with pytest.raises(AgentError, match="but the session uses anthropic"):
        user.agent_env(session, keys)


@pytest.mark.parametrize(
    ("value", "own"), [("0", {}), ("false", {}), ("1", {BEDROCK: "1"}), ("1", {BEDROCK: "0"}), ("1", {KEY: "own"})]
)
def test_session_may_choose_its_provider(user, value, own):
    assert user.agent_env(user.create({BEDROCK: value}, env=own), {BEDROCK: value}) == own


AWS = {BEDROCK: "1", "AWS_REGION": "eu-west-1", "AWS_BEARER_TOKEN_BEDROCK": "hidden"}
AZURE = f'model = "own"\nmodel_provider = "azure"\n[model_providers.azure]\nbase_url = "{A}"\n'


@pytest.mark.parametrize("file", [None, SETTINGS, "repo/.claude/settings.local.json"])
@pytest.mark.parametrize(
    "variables",
    [
        AWS | {"ANTHROPIC_DEFAULT_OPUS_MODEL": "own", HEADERS: "X-Key: hidden"},
        {BEDROCK: "true", "AWS_ACCESS_KEY_ID": "hidden-id", "AWS_SECRET_ACCESS_KEY": "hidden"},
        {"CLAUDE_CODE_USE_FOUNDRY": "1", "ANTHROPIC_FOUNDRY_RESOURCE": "own", "ANTHROPIC_FOUNDRY_API_KEY": "hidden"},
        {"CLAUDE_CODE_USE_VERTEX": "1", "CLOUD_ML_REGION": "global", "VERTEX_REGION_CLAUDE_4_5_HAIKU": "us-east5"},
        {URL: A, KEY: "hidden"},
    ],
)
def test_selected_provider_gets_its_variables_and_no_personal_credential(user, variables, file):
    user.write(".claude/.credentials.json", {})
    exported = {KEY: "personal"} | ({} if file else variables)
    if file:
        user.write(file, {"env": variables})
    session = user.create(exported, worktree={"repo": str(user.home / "repo")})
    assert "hidden" not in json.dumps(session)
    assert user.agent_env(session, exported) == variables
    remembered = {name: value for name, value in user.export(exported).variables(session).items() if value}
    assert user.agent_env(session, remembered) == variables


@pytest.mark.parametrize(("exported", "model"), [(AWS, "own"), (AWS | {"ANTHROPIC_MODEL": "a"}, "a"), ({}, None)])
def test_model_in_the_settings_goes_with_a_chosen_provider(user, exported, model):
    user.write(SETTINGS, {"model": "own"})
    assert user.create(exported)["env"].get("ANTHROPIC_MODEL") == model


def test_cloud_credentials_stay_with_a_user_who_has_not_selected_that_cloud(user):
    exported = AWS | {BEDROCK: "0", KEY: "a"}
    assert user.agent_env(user.create(exported), exported) == {KEY: "a"}


@pytest.mark.parametrize(
    "change", [{"AWS_REGION": "us-east-1"}, {"AWS_REGION": ""}, {"ANTHROPIC_BEDROCK_BASE_URL": B}, {BEDROCK: ""}]
)
@pytest.mark.parametrize("is_declared", [True, False])
def test_new_key_is_not_sent_to_the_sessions_old_destination(user, change, is_declared):
    exported = {BEDROCK: "1", "AWS_REGION": "eu-west-1", "AWS_SECRET_ACCESS_KEY": "a"}
    if not is_declared:
        names = (*exported, "ANTHROPIC_BEDROCK_BASE_URL", "ANTHROPIC_MODEL")
        user.profiles = {"claude-code-acp": replace(user.profiles["claude-code-acp"], proxy=None, provider_env=names)}
    session = user.create(exported)
    exported["AWS_SECRET_ACCESS_KEY"] = "b"
    assert user.agent_env(session, exported | {"ANTHROPIC_MODEL": "other"}) == exported
    with pytest.raises(AgentError, match="was not sent"):
        user.agent_env(session, exported | change)


def test_workspaces_cloud_key_keeps_its_region(user):
    defaults = AWS | {"AWS_BEARER_TOKEN_BEDROCK": STORED}
    exported = {BEDROCK: "1", "AWS_REGION": "us-east-1", "AWS_SECRET_ACCESS_KEY": "a", KEY: "a"}
    env = user.agent_env(user.create(exported, defaults=defaults), exported)
    assert env == AWS | {"AWS_BEARER_TOKEN_BEDROCK": "stored"}


def test_stored_key_is_not_sent_to_a_gateway_in_the_settings(user):
    user.write(SETTINGS, {"env": {URL: A}})
    assert user.agent_env(user.create({}, env={KEY: STORED}), {}) == {KEY: "stored"}


def test_earlier_session_continues_if_its_agent_loads_the_selection_itself(user):
    session = user.create({}, cwd=str(user.home / "repo"))
    user.write("repo/.claude/settings.local.json", {"env": AWS})
    assert user.agent_env(session, {}) == {}


def test_kind_with_unknown_variables_must_be_selected_in_the_session(user):
    exported = {"CLAUDE_CODE_USE_MANTLE": "1"}
    with pytest.raises(AgentError, match="selected mantle"):
        user.agent_env(user.create(exported), exported)
    assert user.agent_env(user.create(exported, env=exported), exported) == exported


@pytest.mark.parametrize(("line", "key"), [('env_key = "OWN"', "company"), ("", "no-key-required")])
def test_codex_provider_gets_its_own_key_and_model(user, line, key):
    user.write(".codex/config.toml", AZURE + line)
    exported = {"OPENAI_API_KEY": "personal", "OWN": "company"}
    session = user.create(exported, agent="codex")
    remembered = {name: value for name, value in user.export(exported, "codex").variables(session).items() if value}
    expected = {"OPENAI_BASE_URL": A, "OPENAI_API_KEY": key, "OAH_PROVIDER_MODEL": "own"}
    assert user.agent_env(session, remembered) == expected


@pytest.mark.parametrize(
    "config", ['model_provider = "ollama"', AZURE + 'env_key = "UNSET"', AZURE + 'auth.command = "a"', AZURE + "="]
)
def test_codex_provider_that_cannot_be_followed_is_refused(user, config):
    exported = {"OPENAI_API_KEY": "personal"}
    user.write(".codex/config.toml", config)
    with pytest.raises(InvalidRequest, match="the prompt was not sent"):
        user.create(exported, agent="codex")


@pytest.mark.parametrize("defaults", [{}, {"OPENAI_API_KEY": STORED}])
def test_codex_provider_is_not_needed_by_a_session_with_its_own_key(user, defaults):
    user.write(".codex/config.toml", 'model_provider = "ollama"')
    session = user.create({}, agent="codex", defaults=defaults, env={} if defaults else {"OPENAI_API_KEY": STORED})
    assert user.agent_env(session, {}) == {"OPENAI_API_KEY": "stored"}


def test_headers_reach_only_the_users_endpoint_and_are_not_stored(user):
    exported = {URL: A, HEADERS: "X-Team: one"}
    session = user.create(exported)
    assert "X-Team" not in json.dumps(session)
    assert user.agent_env(session, exported) == exported
    assert user.agent_env(session, {**exported, URL: B}) == {URL: A}
    user.write(SETTINGS, {"env": exported})
    assert user.agent_env(session, {URL: A}) == exported
    assert user.agent_env(user.create({URL: B}), {URL: B}) == {URL: B}


def test_second_address_is_reported_and_a_gateways_model_is_not_called_unused(user, capsys):
    user.write(SETTINGS, {"env": {URL: A}, "model": "haiku"})
    assert user.export({}).has_configured_provider() and not user.export({}, "codex").has_configured_provider()
    user.serve(user.create({KEY: "a"}), {KEY: "a"})
    assert capsys.readouterr().err.endswith("settings.json: env\n")
    user.create({KEY: "a", URL: B})
    assert f"uses the exported {B} instead of {A}" in capsys.readouterr().err


def test_codex_profile_that_selects_the_provider_is_not_called_unused(user, capsys):
    profile = f'profile = "work"\n[profiles.work]\nopenai_base_url = "{A}"\nverbosity = "low"\n[profiles.other]\na = 1'
    user.write(".codex/config.toml", profile)
    exported = {"OPENAI_API_KEY": "a"}
    assert user.agent_env(user.create(exported, agent="codex"), exported)["OPENAI_BASE_URL"] == A
    assert "config.toml: profiles.work.verbosity\n" in capsys.readouterr().err
