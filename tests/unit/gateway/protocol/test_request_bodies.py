"""Test the parsing of the gateway's request bodies."""

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from oah.core.parsing.validation import validate
from oah.errors import (
    InvalidRequest,
)
from oah.gateway.protocol import request_bodies as bodies


@pytest.mark.parametrize("payload", [b"", b"  ", b'""', b"null", b"{}"])
def test_empty_body_parses_as_empty_object(payload: bytes) -> None:
    assert bodies.parse_body(payload) == {}


@pytest.mark.parametrize("payload", [b"[]", b"{", b"\xff", b"1", b"[" * 50_000, b'{"a":"' + b"x" * 70_000 + b'"}'])
def test_invalid_body_is_rejected(payload: bytes) -> None:
    with pytest.raises(InvalidRequest):
        bodies.parse_body(payload)


@settings(suppress_health_check=[HealthCheck.too_slow])  # on a busy machine
@given(
    st.dictionaries(
        st.sampled_from(["group_name", "deliver", "from_time", "from_id", "config", "force_deliver"]),
        st.recursive(st.none() | st.booleans() | st.floats() | st.integers() | st.text(), st.lists, max_leaves=4),
    )
)
def test_arbitrary_fetch_body_is_parsed_or_rejected(body: dict[str, Any]) -> None:
    try:
        wanted = validate(bodies.FetchRequest, body)
    except InvalidRequest:
        return
    assert 1 <= wanted.config.num_msgs <= bodies.MAX_FETCH_MESSAGES


@pytest.mark.parametrize("value", [True, "x", -1, float("nan"), float("inf"), 1e12])
def test_invalid_durations_and_timestamps_are_rejected(value: Any) -> None:
    with pytest.raises(InvalidRequest):
        validate(bodies.CreateRequest, {"ttl": value})
    with pytest.raises(InvalidRequest):
        validate(bodies.QueryRequest, {"since": value if value != 1e12 else 1e30})


def test_fetch_limits_are_clamped_and_empty_fields_use_defaults() -> None:
    body = {"group_name": "", "deliver": None, "config": {"num_msgs": 10**30}, "unknown": 1}
    request = validate(bodies.FetchRequest, body)
    assert (request.group_name, request.deliver, request.config.num_msgs) == (None, "latest", 1_000)


@pytest.mark.parametrize("body", [{"key": "\ud800"}, {"tags": ["\ud800"]}, {"limit": 0}, {"since": 10**400}])
def test_invalid_query_error_names_the_field(body: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest, match=f"{next(iter(body))} must be a"):
        validate(bodies.QueryRequest, body)
