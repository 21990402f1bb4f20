"""Request, pagination and encoding helpers for the client."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import quote

from oah.client.transport import Json, Transport
from oah.errors import NotFound

PAGE_SIZE = 200


class ClientBase:
    """Base class for client mixins that share one transport."""

    _api: Transport

    def _request(self, method: str, path: str, **more: Any) -> Json:
        document: Json = self._api.json(method, path, **more) or {}
        return document

    def _list(self, path: str, params: Mapping[str, Any], *, limit: int | None = None) -> list[Json]:
        items: list[Json] = []
        cursor: str | None = None
        while True:
            page_size = PAGE_SIZE if limit is None else min(PAGE_SIZE, limit - len(items))
            page = self._api.json("GET", path, params={**params, "cursor": cursor, "limit": page_size})
            items += page["items"]
            cursor = page.get("next_cursor")
            if cursor is None or (limit is not None and len(items) >= limit):
                return items


def quote_id(text: str) -> str:
    """Escape an ID as one URL path segment. Raises `NotFound` for values that would address another path."""
    if text in ("", ".", ".."):
        raise NotFound(f"{text!r} is no id")
    return quote(text, safe="")


def omit_none(**fields: Any) -> Json:
    """Return the fields that are not None."""
    return {name: value for name, value in fields.items() if value is not None}


def to_seconds(value: timedelta | float | None) -> float | None:
    """Convert a duration to seconds."""
    return value.total_seconds() if isinstance(value, timedelta) else value


def format_timestamp(value: datetime | None) -> str | None:
    """Format a datetime as RFC 3339. A naive value is treated as local time."""
    return None if value is None else value.astimezone().isoformat()
