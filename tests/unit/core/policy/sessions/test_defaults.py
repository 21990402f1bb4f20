"""Combine a workspace's defaults with a request."""

import pytest

from oah.core.policy.sessions.defaults import apply_defaults

SHOP = {"repository": "shop", "auto_publish": {}}
CODER = {"agent": "coder", "model": "large"}


@pytest.mark.parametrize(
    ("requested", "defaults", "expected"),
    [
        ({"pool": None, "title": None}, {"pool": "gpu"}, {"pool": "gpu"}),
        ({"pool": "cpu"}, {"pool": "gpu"}, {"pool": "cpu"}),
        ({}, {"env": {"A": "1"}}, {"env": {"A": "1"}}),
        ({"env": {"A": "2"}}, {"env": {"A": "1", "B": "1"}}, {"env": {"A": "2", "B": "1"}}),
        ({"cwd": None}, SHOP, SHOP),
        ({"cwd": "/own"}, SHOP | {"pool": "gpu"}, {"cwd": "/own", "pool": "gpu"}),
        ({}, CODER, CODER),
        ({"agent": "coder"}, CODER, CODER),
        ({"agent": "shell"}, CODER, {"agent": "shell"}),
        ({"agent": "shell", "cwd": "/own"}, CODER | SHOP, {"agent": "shell", "cwd": "/own"}),
        ({"agent": "shell"}, {"model": "large"}, {"agent": "shell", "model": "large"}),
    ],
)
def test_request_wins_and_drops_the_defaults_that_belong_to_what_it_replaces(requested, defaults, expected):
    assert apply_defaults(requested, defaults) == expected
