"""Combine stored repositories with sessions of this release and of 0.3.0."""

import pytest

from oah.core.model.repository import decode_repository
from oah.core.parsing.git_url import parse_git_url
from oah.core.policy.repositories.definitions import combine, follow

SHOP = {"name": "shop", "url": "git@git.example.test:team/shop.git", "check": "old", "setup": "old"}


def test_session_without_recorded_overrides_keeps_the_fields_that_differed():
    option = follow(SHOP | {"setup": "own"}, SHOP | {"check": "new", "setup": "new"}, previous=SHOP)
    assert decode_repository(option) == SHOP | {"check": "new", "setup": "own"}
    assert decode_repository(follow(option, SHOP)) == SHOP | {"setup": "own"}


def test_pull_request_replaces_the_stored_starting_point():
    option = combine(SHOP | {"ref": "next", "branch": "bot/{session}"}, {"name": "shop", "pull_request": 7})
    assert decode_repository(option) == SHOP | {"pull_request": 7}


@pytest.mark.parametrize("rule", [{"signing_secret": "KEY"}, {"hooks": True}, {"app_id": "7"}])
def test_release_0_3_0_cannot_reach_a_repository_whose_rules_it_would_ignore(rule):
    option = follow(combine(SHOP, {"name": "shop"}), SHOP | rule)
    seen, real = parse_git_url(option["url"]), parse_git_url(SHOP["url"])
    assert (seen.origin, seen.path) == (real.origin, ".requires-oah-0.4.0/team/shop")
    assert (decode_repository(option), follow(option, SHOP)["url"]) == (SHOP | rule, SHOP["url"])
