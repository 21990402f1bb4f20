"""Test which loopback addresses in a dependency file count as a proxy's."""

import pytest

from oah.core.policy.repositories.dependencies import find_proxy_address


@pytest.mark.parametrize(
    ("path", "address", "is_proxy"),
    [
        ("uv.lock", "127.0.0.1:40001", True),
        ("api/uv.lock", "LocalHost:40001", True),
        ("yarn.lock", "127.0.0.1%3a40001", True),
        ("pnpm-lock.yaml", "127.0.0.1+40001", True),
        ("requirements-dev.txt", "127.0.0.1:39999", True),  # This is an earlier worker's.
        ("uv.lock", "localhost:3141", False),
        ("package.json", "127.0.0.1:40001", True),
        ("package.json", "localhost:3000", False),
        ("package.json", "localhost:4000", False),
    ],
)
def test_address_is_a_proxys_in_any_spelling_unless_it_is_the_users(path, address, is_proxy):
    values = ["http://127.0.0.1:3141/simple", "http://127.0.0.1:40001"]
    found = find_proxy_address(path, [address], proxy="127.0.0.1:40001", user_values=values)
    assert found == (address if is_proxy else None)
