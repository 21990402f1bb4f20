"""A pull request names the people who have asked for it."""

import pytest

from oah.core.policy.repositories.requesters import write_attribution

LINK = "[Open the session](https://oah.test/s)"


@pytest.mark.parametrize(
    ("actors", "private", "public"),
    [
        (["person:ann@example.test"] * 2, "`ann@example.test`", "a person whom the session names"),
        (
            ["key:k1:ann@example.test", "key:k1:U01"],
            "`ann@example.test` and `U01`",
            "a person whom the session names and `U01`",
        ),
        (["watch:shop:ann", "watch:shop:ann"], "`ann`", None),
        (["watch:shop", "watch:shop:ann"], "`ann`", None),
        (["schedule:nightly", "key:k1:ann"], "`ann`", None),
        (["schedule:nightly", "key:k1"], "the schedule `nightly`", None),
        (["messages", "key:k1"], "the API key `k1`", None),
        (["watch:shop", None], "the watch of `shop`", None),
        (["person:`a`\n/close"], "`` `a` /close ``", None),
    ],
)
def test_requesters_are_named_as_text_and_an_address_only_in_a_private_repository(actors, private, public):
    written = [write_attribution(actors, "https://oah.test/s", is_private=each) for each in (lambda: True, bool)]
    assert written == [f"Requested by {each} · {LINK}" for each in (private, public or private)]


def test_unknown_requester_leaves_the_link_and_costs_no_request():
    assert write_attribution([None, "unknown"], "https://oah.test/s", is_private=pytest.fail) == LINK
