"""Request, pagination and encoding helpers for the client."""

from collections.abc import Mapping, Set
from datetime import datetime, timedelta
from typing import Any, cast
from urllib.parse import quote

from oah.client.encoding import Ref, id_of
from oah.client.transport import Json, Transport
from oah.errors import NotFound

PAGE_SIZE = 200


class ClientBase:
    """Base class for client mixins that share one transport."""

    _api: Transport

    def _request(self, method: str, path: str, **more: Any) -> Json:
        document: Json = self._api.json(method, path, **more) or {}
        return document

    def _fetch[T](self, document: type[T], method: str, path: str, **more: Any) -> T:
        """Send a request whose response has the type `document`. The type is not checked at run time."""
        return cast(T, self._request(method, path, **more))

    def _list(self, path: str, params: Mapping[str, Any], *, limit: int | None = None) -> list[Any]:
        items: list[Json] = []
        cursor: str | None = None
        while True:
            page_size = PAGE_SIZE if limit is None else min(PAGE_SIZE, limit - len(items))
            page = self._api.json("GET", path, params={**params, "cursor": cursor, "limit": page_size})
            items += page["items"]
            cursor = page.get("next_cursor")
            if cursor is None or (limit is not None and len(items) >= limit):
                return items


def quote_id(ref: Ref, field: str = "id") -> str:
    """Escape an ID as one URL path segment. Raises `NotFound` for values that would address another path."""
    text = id_of(ref, field)
    if text in ("", ".", ".."):
        raise NotFound(f"{text!r} is not a valid ID")
    return quote(text, safe="", errors="replace")


def omit_none(**fields: Any) -> Json:
    """Return the fields that are not None."""
    return {name: value for name, value in fields.items() if value is not None}


def to_seconds(value: timedelta | float | None) -> float | None:
    """Convert a duration to seconds."""
    return value.total_seconds() if isinstance(value, timedelta) else value


def format_timestamp(value: datetime | None) -> str | None:
    """Format a datetime as RFC 3339. A naive value is treated as local time."""
    return None if value is None else value.astimezone().isoformat()


def reject_unknown(arguments: Mapping[str, object], known: Set[str]) -> None:
    """Raise TypeError for an unknown keyword argument, as a function without `**options` would."""
    if unknown := arguments.keys() - known:
        raise TypeError(f"unexpected keyword argument '{min(unknown)}'")
