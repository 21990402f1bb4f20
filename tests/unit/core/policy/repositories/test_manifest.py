"""Test the file of `oah apply`."""

import pytest

from oah.core.parsing.toml_file import read_toml
from oah.core.policy.manifest.file import parse_manifest
from oah.core.policy.repositories.manifest import (
    FieldDifference,
    build_entry,
    format_manifest,
    list_changes,
    list_plain_credentials,
    list_removals,
    list_secrets,
    normalize,
    parse_repositories,
    without,
)
from oah.errors import InvalidRequest

DEFAULTS = """\
[defaults]
secret = "GIT"
env = { A = "1", B = "2" }
watch.session.agent = "coder"

[repositories.a]
url = "https://a.test/a"
"""


def parse(text):
    return {name: normalize(entry) for name, entry in parse_manifest("f.toml", text).repositories.items()}


def test_entry_overrides_or_removes_the_defaults():
    text = f"""{DEFAULTS}
        env.B = false
        watch.session.allowed_hosts = []
        [repositories."b.js"]
        url = "https://a.test/b"
        secret = false
        watch = false
    """
    watch = {"session": {"agent": "coder", "allowed_hosts": []}}
    assert parse(text) == {
        "a": {"url": "https://a.test/a", "secret": "GIT", "env": {"A": "1"}, "watch": watch},
        "b.js": {"url": "https://a.test/b", "env": {"A": "1", "B": "2"}},
    }


def test_integer_is_a_variables_text():
    assert parse(f"{DEFAULTS}env.PORT = 0")["a"]["env"] == {"A": "1", "B": "2", "PORT": "0"}


def test_export_is_read_back_unchanged():
    shared = {"secret": "GIT", "env": {"KEY": {"secret": "KEY"}}}
    entries = {
        "a.b": {"url": "https://a.test/a", "check": 'say "é"\\\n\x7f\t😀', "fix_turns": 0, "watch": {}, **shared},
        "c": {"url": "https://a.test/c", "check": "", "watch": {"approvals": False, "users": ["me"]}, **shared},
        "d": {"url": "https://a.test/d", "watch": {"session": {"labels": {"a.b": "c"}}}, **shared},
    }
    text = format_manifest(entries)
    assert (parse(text), text.count("GIT")) == (entries, 1)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f'{DEFAULTS}chek = "a"', "line 8: repositories.a.chek: .* did you mean 'check'"),
        (f"{DEFAULTS}chek = false", "line 8: unknown field"),
        (f"{DEFAULTS}watch.run.max_tokens = 0", "line 8: repositories.a.watch.run.max_tokens"),
        (f'{DEFAULTS}watch = "yes"', "line 8: repositories.a.watch"),
        (f'{DEFAULTS}[repositories.a.env]\ncheck = "a"', "line 9: check is among the variables"),
        (f'{DEFAULTS}api_secret = "ghp_{"a" * 36}"', "line 8: repositories.a.api_secret: .*looks like a credential"),
        (f"{DEFAULTS}[repositories.a]", "line 8: Cannot declare"),
        (f"{DEFAULTS}[repositories.b]", "line 8: b has no url"),
        (f"{DEFAULTS}[repositories.Shop]", "line 8: 'Shop' is not a valid"),
        (f'{DEFAULTS}[repositories.b.js]\nurl = "https://a.test/b"', "line 8: unknown table js"),
        (f"{DEFAULTS}[repository.b]", "line 8: expected the tables"),
        (DEFAULTS.replace('"GIT"', "5"), "line 2: defaults.secret"),
        (DEFAULTS.replace("a.test", "me:token@a.test"), "line 7: repositories.a.url: the URL must not"),
        ("[repositories]\n\nshop = 1", "line 3: shop "),
        (f"{DEFAULTS}pull_request = 1", "line 8: .*pull_request"),
        (DEFAULTS.replace('secret = "GIT"', 'name = "a"'), "line 2: .*name"),
        (DEFAULTS.replace('"coder"', "5"), "line 4: defaults.watch.session.agent"),
    ],
)
def test_mistake_names_its_line_and_a_remedy(text, message):
    with pytest.raises(InvalidRequest, match=f"^f.toml, {message}") as refused:
        parse(text)
    assert refused.value.hint


def test_hint_shows_how_to_quote_a_name_with_a_dot():
    with pytest.raises(InvalidRequest) as refused:
        parse('[repositories]\nb.js.url = "https://a.test/b"')
    assert '[repositories."b.js"]' in refused.value.hint
    with pytest.raises(InvalidRequest, match="line 2"):
        parse('[defaults]\njs.url = "https://a.test/b"')


def test_both_tables_are_optional_and_an_entry_has_only_the_given_fields():
    assert parse_repositories(read_toml("f.toml", "")) == {}
    assert parse('[repositories.a]\nurl = "https://a.test/a"') == {"a": {"url": "https://a.test/a"}}


def test_watch_that_is_true_keeps_the_default_options():
    assert parse(f"{DEFAULTS}watch = true")["a"]["watch"] == {"session": {"agent": "coder"}}


def test_export_shares_no_url_and_keeps_a_secrets_reference():
    entry = {"url": "https://a.test/a", "env": {"KEY": {"secret": "KEY"}}}
    alone, together = format_manifest({"a": entry}), format_manifest({"a": entry, "b": entry})
    assert ("[defaults" in alone, together.count("https://a.test/a")) == (False, 2)
    assert [parse_manifest("export", each).repositories["a"]["env"] for each in (alone, together)] == [entry["env"]] * 2


@pytest.mark.parametrize(
    ("watch", "options"),
    [
        (None, {}),
        ({"id": "w", "approvals": True, "mentions": False, "users": [], "session": {}, "run": None}, {"watch": {}}),
        ({"approvals": False, "run": {"max_tokens": None}}, {"watch": {"approvals": False}}),
    ],
)
def test_entry_of_a_stored_repository_has_only_the_values_with_an_effect(watch, options):
    assert build_entry({"name": "a", "url": "u", "hooks": False, "ref": None}, watch) == {"url": "u", **options}


ENTRY = {"url": "u", "env": {"A": "1", "B.C": "2"}, "watch": {"run": {"max_tokens": 5}}}


@pytest.mark.parametrize(
    ("path", "rest"),
    [
        ("watch", {"url": "u", "env": ENTRY["env"]}),
        ("env.B.C", ENTRY | {"env": {"A": "1"}}),
        ("watch.run.max_tokens", ENTRY | {"watch": {"run": {}}}),
        ("check", None),
        ("env.D", None),
        ("url.u", None),
    ],
)
def test_value_is_removed_by_its_dotted_path(path, rest):
    assert without(ENTRY, path) == rest


def test_changes_are_listed_by_path_and_a_variable_is_one_value():
    after = {"url": "u", "check": "", "env": {"A": {"secret": "A"}, "B.C": "2"}}
    removals = [FieldDifference("watch", old=True, new=None), FieldDifference("watch.run.max_tokens", 5, None)]
    assert list_changes(ENTRY, after) == [
        FieldDifference("check", None, ""),
        FieldDifference("env.A", "1", {"secret": "A"}),
        *removals,
    ]
    assert list_removals(ENTRY, after) == removals


@pytest.mark.parametrize(
    ("old", "new", "lines"),
    [("a", "b", ['- check = "a"', '+ check = "b"']), (None, "", ['+ check = ""']), (0, None, ["- check = 0"])],
)
def test_change_is_shown_as_a_diff(old, new, lines):
    assert FieldDifference("check", old, new).format() == lines


def test_secrets_are_found_in_fields_variables_and_the_watch():
    watch = {"webhook_secret": "HOOK", "session": {"env": {"B": {"secret": "TWO"}}}}
    entry = {"url": "u", "secret": "GIT", "api_secret": False, "env": {"A": {"secret": "ONE"}, "C": "a secret"}}
    assert list_secrets(entry | {"watch": watch}) == {"GIT", "ONE", "TWO", "HOOK"}


def test_credentials_in_variables_and_headers_are_reported():
    env = {"API_TOKEN": "abc", "MODE": "fast", "DB_PASSWORD": "${OTHER}", "API_KEY": {"secret": "KEY"}}
    server = {"headers": {"Authorization": f"Bearer ghp_{'a' * 36}"}, "env": {"LEVEL": "1"}}
    entry = {"api_secret": "TOKEN", "env": env, "watch": {"session": {"mcp_servers": {"my_secret_store": server}}}}
    assert list_plain_credentials(entry) == [
        "env.API_TOKEN",
        "watch.session.mcp_servers.my_secret_store.headers.Authorization",
    ]
