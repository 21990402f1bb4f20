"""Tests for a profile's home settings and resource limits."""

import pytest

from oah.core.dialogue.config.home_and_limits import parse_home_rules, parse_resource_limits
from oah.core.model.storage.home import HomeMode, HomeRules
from oah.errors import InvalidRequest
from tests.support.samples.profiles import parse_profile

PLAIN = 'name = "x"\nkind = "command"\nargv = ["true"]\n'


def test_omitted_settings_use_deployment_defaults() -> None:
    tables = parse_profile(PLAIN, source="x").tables
    assert parse_home_rules(tables, HomeMode.ARCHIVED) == HomeRules(mode=HomeMode.ARCHIVED, same_cwd=False)
    assert parse_resource_limits(tables) == {"core_bytes": 0}


def test_profile_settings_override_defaults() -> None:
    text = PLAIN + '[home]\nmode = "shared"\nexclude = ["packages"]\n[limits]\nopen_files = 99\ncore_bytes = 1\n'
    tables = parse_profile(text + '[resume]\nargv = ["-c"]\n', source="x").tables
    assert parse_home_rules(tables, HomeMode.LOCAL) == HomeRules(mode=HomeMode.SHARED, exclude=("packages",))
    assert parse_resource_limits(tables) == {"open_files": 99, "core_bytes": 1}


@pytest.mark.parametrize(
    ("more", "word"),
    [
        ('[home]\nmode = "elsewhere"\n', "home.mode"),
        ("[home]\nplace = 1\n", "home.place"),
        ("[home]\nexclude = [1]\n", "home.exclude"),
        ("[limits]\nopenfiles = 1\n", "limits.openfiles"),
        ("[limits]\nopen_files = -1\n", "limits.open_files"),
        ("[limits]\nopen_files = true\n", "limits.open_files"),
    ],
)
def test_validation_error_names_key(more: str, word: str) -> None:
    with pytest.raises(InvalidRequest) as error:
        parse_profile(PLAIN + more, source="x.toml")
    assert (error.value.code, word in error.value.message) == ("invalid_profile", True)
