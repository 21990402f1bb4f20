"""Combine stored repositories with sessions of this release and of 0.3.0."""

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.repositories.repository import Checkout, decode_repository
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.repositories.definitions import combine, follow, for_fork
from tests.support.samples.run_values import at

SHOP = {"name": "shop", "url": "git@git.example.test:team/shop.git", "check": "old", "setup": "old"}


def test_session_without_recorded_overrides_keeps_the_fields_that_differed():
    option = follow(SHOP | {"setup": "own"}, SHOP | {"check": "new", "setup": "new"}, previous=SHOP)
    assert decode_repository(option) == SHOP | {"check": "new", "setup": "own"}
    assert decode_repository(follow(option, SHOP)) == SHOP | {"setup": "own"}


def test_pull_request_replaces_the_stored_starting_point():
    option = combine(
        SHOP | {"ref": "next", "base": "main", "branch": "bot/{session}"}, {"name": "shop", "pull_request": 7}
    )
    assert decode_repository(option) == SHOP | {"pull_request": 7}


def test_false_url_of_an_earlier_release_is_read_and_not_written_again():
    signed = SHOP | {"signing_secret": "KEY"}
    stored = signed | {"url": "https://git.example.test/.requires-oah-0.4.0/team/shop", "guarded_url": SHOP["url"]}
    assert decode_repository(stored) == signed
    assert follow(stored, signed) == signed | {"overrides": []}


def test_session_records_its_overrides_and_never_the_stored_variables():
    stored = SHOP | {"env": {"A": "1"}}
    option = combine(stored, {"name": "shop", "check": "own"})
    assert option == SHOP | {"check": "own", "overrides": ["check"]}
    assert follow(option, stored | {"check": "new", "setup": "new"}) == option | {"setup": "new"}


def test_session_with_its_own_url_has_no_overrides():
    assert combine({}, {"url": SHOP["url"], "check": "own"}) == {"url": SHOP["url"], "check": "own"}


def fork(options, checkout=None):
    lane = Lane("default", "coder")
    return for_fork(Session("s", "default", lane, SessionState.OPEN, at(0), options=options, checkout=checkout))


CONTINUED = Checkout(base_commit="c", branch="fix", base_branch="next")


@pytest.mark.parametrize(
    ("fields", "checkout", "forked"),
    [
        ({}, None, {}),
        ({}, CONTINUED, {}),
        ({"branch": "bot/{session}"}, None, {"branch": "bot/{session}"}),
        ({"branch": "fix"}, None, {"branch": "fix-{session}"}),
        ({"pull_request": 7}, CONTINUED, {"branch": "fix-{session}", "base": "next"}),
        ({"pull_request": 7}, Checkout(base_commit="c"), {}),
        ({"pull_request": 7}, None, {}),
    ],
)
def test_fork_never_pushes_to_the_branch_of_its_source(fields, checkout, forked):
    assert fork({"model": "m", "repository": SHOP | fields}, checkout) == {"model": "m", "repository": SHOP | forked}


def test_fork_without_a_repository_keeps_its_options():
    assert fork({"model": "m"}) == {"model": "m"}
