"""A bus URL without a transport is refused with its fault."""

import pytest

from oah.bus.transports import validate_bus_url
from oah.errors import InvalidRequest


@pytest.mark.parametrize(
    ("url", "fault"),
    [
        ("", "the bus URL is empty"),
        (" ", "the bus URL is empty"),
        (None, "the bus URL is empty"),
        ("127.0.0.1:6379", "the bus URL has no scheme"),
        ("localhost:6379", "the bus URL has no scheme"),
        ("user:password@localhost", "the bus URL has no scheme"),
        ("kafka://localhost", "unsupported bus URL scheme 'kafka'"),
    ],
)
def test_error_names_the_fault_and_the_schemes(url, fault):
    with pytest.raises(InvalidRequest, match=f"^{fault}: expected redis://, "):
        validate_bus_url(url)
