"""Test how a repository's file is read and combined with the stored definition."""

import pytest

from oah.adapters.agents.profiles import load_profiles
from oah.core.dialogue.config.profile import build_provider_rules
from oah.core.model.repository import GitRepository
from oah.core.policy.repositories import variables
from oah.core.policy.repositories.environment import choose_file_ref, describe_setup_context, resolve_environment
from oah.core.specs.environment_file import parse_environment_file, read_file_text
from oah.errors import InvalidRequest

TEXT = '''\
setup = """
make
make café
"""
setup_inputs = "lock"
check = ["lint", "test"]

[env]
A = 1
B = true
'''


def parse(content):
    return parse_environment_file("f.toml", read_file_text("f.toml", content))


def resolve(defaults=None, stored_env=None, **fields):
    stored = GitRepository(url="https://a.test/b", name="b", **fields)
    return resolve_environment(
        stored, parse(TEXT.encode()), stored_env=stored_env or {}, defaults=defaults or {}, watch={}
    )


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
def test_file_is_read_as_editors_save_it(encoding, ending):
    file = parse(TEXT.replace("\n", ending).encode(encoding))
    assert (file.setup, file.setup_inputs, file.check) == ("make\nmake café", ["lock"], "lint\ntest")
    assert (file.env, file.places["check"]) == ({"A": "1", "B": "true"}, "f.toml, line 6")


@pytest.mark.parametrize(
    ("line", "problem", "remedy"),
    [
        (b'chek = "a"', "did you mean 'check'", "fields are"),
        (b"check = make test", "Invalid value", "double quotes"),
        (b"check: make", "Expected '='", "not YAML"),
        ("check = \u201cmake\u201d".encode(), "Invalid value", "typographic"),
        (b'check = "grep \\d"', "", "single quotes"),
        (b'check = "caf\xe9"', "not valid UTF-8", "save the file"),
        ('check = "make\u00a0test"'.encode(), "no-break space", "ordinary space"),
        (b"check = 1", "check: ", "fields are"),
        (b'setup_inputs = [\n"a",\n"../b"]', "below the top", "fields are"),
        (b'reads = ["https://a.test/b"]', "not its URL", "fields are"),
        (b'env.check = "a"', "among the variables", "above [env]"),
        (b"env.PYTHON = 3.10", "not a text", "double quotes"),
        (b'env.KEY = { secret = "A" }', "a secret", "oah repo set"),
        (b'env.https_proxy = "a"', "cannot set", "oah repo set"),
        *(
            (b'%b = "a"' % name, "cannot set", "oah repo set")
            for name in (b"secret", b"allowed_hosts", b"setup_hosts", b"pool", b"permissions", b"agent")
        ),
    ],
)
def test_mistake_names_the_file_the_line_and_the_remedy(line, problem, remedy):
    with pytest.raises(InvalidRequest) as refused:
        parse(b'setup = """\ncheck = x\n"""\n%b\ninstructions = "b"' % line)
    assert refused.value.message.startswith("f.toml, line 4: ")
    assert (problem in refused.value.message, remedy in refused.value.hint) == (True, True)


def test_stored_values_win_and_each_value_has_its_source():
    result = resolve({"env": {"A": "default", "C": "default"}}, {"C": "stored"}, check="")
    assert {each.name: (each.value, each.source) for each in result.settings} == {
        "setup": ("make\nmake café", "f.toml, line 1"),
        "setup_inputs": (["lock"], "f.toml, line 5"),
        "check": ("", "stored repository"),
        "env.A": ("default", "workspace defaults"),
        "env.B": ("true", "f.toml, line 10"),
        "env.C": ("stored", "stored repository"),
    }
    assert (result.repository.variables, result.repository.setup_exports) == ({"B": "true"}, True)


def test_stored_setup_gets_neither_the_files_inputs_nor_exports():
    repository = resolve(setup="mine").repository
    assert (repository.setup, repository.setup_inputs, repository.setup_exports) == ("mine", (), False)


def test_setups_key_changes_only_with_the_new_fields():
    fields = ({}, {"variables": {"A": "1"}}, {"setup_exports": True}, {"reads": ["a"]})
    plain, *others = (str(describe_setup_context(GitRepository(url="", **each))) for each in fields)
    assert (plain, len({plain, *others})) == ("[]", 4)


@pytest.mark.parametrize(
    ("definition", "base", "ref"),
    [
        ({}, "feature", None),
        ({"ref": "stable", "base": "next"}, "feature", "stable"),
        ({"base": "next"}, "feature", "next"),
        ({"environment_branches": ["release/*"]}, "release/1", "release/1"),
        ({"environment_branches": ["release/*"]}, "my-release/1", None),
    ],
)
def test_only_an_allowed_base_supplies_the_file(definition, base, ref):
    assert choose_file_ref(definition, base) == ref


@pytest.mark.parametrize(
    ("profile", "name", "session", "is_forbidden"),
    [
        ("claude-code-acp", "ANTHROPIC_CUSTOM_HEADERS", {}, True),
        ("claude-code-acp", "CLAUDE_ENV_FILE", {}, True),
        ("claude-code-acp", "AWS_REGION", {}, False),
        ("claude-code-acp", "AWS_REGION", {"CLAUDE_CODE_USE_BEDROCK": "1"}, True),
        ("claude-code-acp", "PATH", {}, False),
        ("codex-acp", "CODEX_CONFIG", {}, True),
        ("codex-acp", "INITIAL_AGENT_MODE", {}, True),
        ("codex-acp", "A=1; B", {}, True),
    ],
)
def test_repository_cannot_set_the_agents_own_variables(profile, name, session, is_forbidden):
    assert variables.is_forbidden(name, build_provider_rules(load_profiles()[profile]), session) == is_forbidden


def test_exports_follow_the_paths_and_secrets_of_another_session():
    before = {"PATH": "/usr/bin", "KEY": "password", "SAME": "1"}
    after = before | {"PATH": "/work/one/bin:/usr/bin", "URL": "a:password@b", "PRICE": "$KEY", "OLDPWD": "/"}
    templates = variables.record_exports(before, after, {"/work/one": "TOP", "password": "KEY"})
    values = variables.expand(templates, {"PATH": "/bin", "KEY": "rotated", "TOP": "/two"})
    assert values == {"PATH": "/two/bin:/bin", "URL": "a:rotated@b", "PRICE": "$KEY"}


def test_template_uses_earlier_variables_and_reports_unknown_ones():
    templates = {"A": "$HOME/a", "B": "${A}:$$C:$C"}
    assert variables.expand(templates, {"HOME": "/h"}) == {"A": "/h/a", "B": "/h/a:$C:$C"}
    assert variables.list_unknown_references(templates, {"HOME": "/h"}) == [("B", "C")]
