"""Test which missing filters stop a push."""

import pytest

from oah.core.policy.repositories.filters import check_missing_filters
from oah.errors import AgentError


@pytest.mark.parametrize("name", ["git-crypt", "git-crypt-staging", "crypt", "SOPS", "ansible-vault", "age", "git-age"])
def test_encrypting_filter_stops_the_push(name):
    with pytest.raises(AgentError, match=r"`a\.conf` would reach the server in plain text") as caught:
        check_missing_filters({"strip": ["x.nb"], name: ["a.conf"]})
    assert caught.value.code == "publish_contains_secret"


@pytest.mark.parametrize("name", ["nbstripout", "image", "ident"])
def test_other_filter_gives_a_warning(name):
    [warning] = check_missing_filters({name: ["x.nb"]})
    assert f"`{name}`" in warning and "`x.nb`" in warning
