"""Parse and validate JSON request bodies. Invalid input raises `InvalidRequest`."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from oah.errors import InvalidRequest

MAX_BODY_BYTES = 65_536
"""Maximum size of a request body. This does not apply to message payloads."""
MAX_TIMESTAMP = 253_402_300_799
"""The largest Unix timestamp that `datetime` can represent."""


def parse_body(payload: bytes) -> Mapping[str, Any]:
    """Parse a JSON object. An empty payload, an empty JSON string and null all count as an empty object."""
    if len(payload) > MAX_BODY_BYTES:
        raise InvalidRequest(f"a request has at most {MAX_BODY_BYTES} bytes")
    if not payload.strip():
        return {}
    try:
        found = json.loads(payload)
    except (ValueError, RecursionError):
        raise InvalidRequest("the request is no JSON") from None
    if found in ("", None):
        return {}
    if not isinstance(found, dict):
        raise InvalidRequest("the request is no JSON object")
    return found


def get_string(body: Mapping[str, Any], name: str, *, most: int = 1_024) -> str | None:
    """Return a string field, or None if it is missing or empty."""
    value = body.get(name)
    if value is None or value == "":
        return None
    if not isinstance(value, str) or len(value) > most:
        raise InvalidRequest(f"'{name}' is no text of at most {most} characters")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise InvalidRequest(f"'{name}' is no valid text") from None
    return value


def get_bool(body: Mapping[str, Any], name: str) -> bool:
    """Return a boolean field, defaulting to False."""
    value = body.get(name, False)
    if not isinstance(value, bool):
        raise InvalidRequest(f"'{name}' is true or false")
    return value


def get_int(body: Mapping[str, Any], name: str, *, otherwise: int, least: int, most: int) -> int:
    """Return an integer field. Values above the maximum are clamped, and values below the minimum are rejected."""
    value = body.get(name)
    if value is None:
        return otherwise
    if isinstance(value, bool) or not isinstance(value, int) or value < least:
        raise InvalidRequest(f"'{name}' is no number from {least} on")
    return min(value, most)


def get_duration(body: Mapping[str, Any], name: str) -> timedelta | None:
    """Return a field in seconds as a duration, or None if it is missing. Zero is allowed."""
    value = body.get(name)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value) or value < 0:
        raise InvalidRequest(f"'{name}' is no number of seconds")
    if value > 10**9:
        raise InvalidRequest(f"'{name}' is too long")
    return timedelta(seconds=value)


def get_timestamp(body: Mapping[str, Any], name: str) -> datetime | None:
    """Return a field in Unix seconds as a UTC datetime, or None if it is missing."""
    value = body.get(name)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= MAX_TIMESTAMP:
        raise InvalidRequest(f"'{name}' is no moment (seconds since 1970)")
    return datetime.fromtimestamp(value, UTC)


@dataclass(frozen=True, slots=True)
class FetchRequest:
    """The parameters of a FETCH request."""

    group: str | None
    deliver: str
    from_id: int
    from_time: datetime | None
    limit: int
    wait: timedelta


DELIVER_POLICIES = ("latest", "earliest", "from_time", "from_id")
MAX_FETCH_MESSAGES = 1_000
MAX_WAIT_MS = 60_000


def parse_fetch_request(body: Mapping[str, Any]) -> FetchRequest:
    """Parse and validate the body of a FETCH request."""
    config = body.get("config") or {}
    if not isinstance(config, dict):
        raise InvalidRequest("'config' is no JSON object")
    deliver = get_string(body, "deliver") or "latest"
    if deliver not in DELIVER_POLICIES:
        raise InvalidRequest(f"'deliver' is one of {', '.join(DELIVER_POLICIES)}")
    wait = get_int(config, "max_wait_ms", otherwise=500, least=0, most=MAX_WAIT_MS)
    return FetchRequest(
        group=get_string(body, "group_name", most=128),
        deliver=deliver,
        from_id=get_int(body, "from_id", otherwise=0, least=0, most=2**62),
        from_time=get_timestamp(body, "from_time"),
        limit=get_int(config, "num_msgs", otherwise=100, least=1, most=MAX_FETCH_MESSAGES),
        wait=timedelta(milliseconds=wait),
    )


def get_tags(body: Mapping[str, Any]) -> Sequence[str]:
    """Return the tags of a QUERY, given as a list or a comma-separated string."""
    value = body.get("tags")
    if value is None:
        return ()
    if isinstance(value, str):
        value = value.split(",")
    if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
        raise InvalidRequest("'tags' is a list of texts")
    return [each.strip() for each in value if each.strip()]
