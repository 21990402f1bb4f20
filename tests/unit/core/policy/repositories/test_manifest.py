"""Test the file of `oah apply`."""

import pytest

from oah.core.policy.repositories.manifest import format_manifest, normalize, parse_manifest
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
    return {name: normalize(entry) for name, entry in parse_manifest("f.toml", text).items()}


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
        (f'{DEFAULTS}api_secret = "ghp_{"a" * 36}"', "line 8: api_secret looks like a credential$"),
        (f"{DEFAULTS}[repositories.a]", "line 8: Cannot declare"),
        (f"{DEFAULTS}[repositories.b]", "line 8: b has no url"),
        (f"{DEFAULTS}[repositories.Shop]", "line 8: 'Shop' is not a valid"),
        (f'{DEFAULTS}[repositories.b.js]\nurl = "https://a.test/b"', "line 8: unknown table js"),
        (f"{DEFAULTS}[repository.b]", "line 8: expected the tables"),
        (DEFAULTS.replace('"GIT"', "5"), "line 2: defaults.secret"),
        (DEFAULTS.replace("a.test", "me:token@a.test"), "line 7: repositories.a.url: the URL must not"),
    ],
)
def test_mistake_names_its_line(text, message):
    with pytest.raises(InvalidRequest, match=f"^f.toml, {message}"):
        parse(text)
