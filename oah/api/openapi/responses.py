"""Route arguments that declare a route's responses.

They only describe: unlike FastAPI's `response_model`, they add no validation or copying to a request.
"""

import inspect
from collections.abc import Mapping
from typing import Annotated, Any

from starlette.responses import Response

from oah.api.openapi.schemas import EVENT_SCHEMA, Schema, schema_of

JSON = "application/json"


def returns(
    document: type, status: int = 200, *, other_statuses: Mapping[int, str] | None = None, or_media: str | None = None
) -> dict[str, Any]:
    """Declare a JSON response.

    Args:
        document: A type from `oah.core.documents`.
        status: The usual status code.
        other_statuses: Other statuses with the same body (or none, for 204), and what they mean.
        or_media: A media type that the client can request instead of JSON.
    """
    content = {JSON: schema_of(document)} | ({or_media: _media_schema(or_media)} if or_media else {})
    return _declare(content, status, inspect.getdoc(document) or "", other_statuses)


def returns_page(item: type) -> dict[str, Any]:
    """Declare a response that is one page of a list."""
    page = {
        "type": "object",
        "title": f"{item.__name__}Page",
        "properties": {
            "items": {"type": "array", "items": schema_of(item), "description": "The entries of this page."},
            "next_cursor": schema_of(Annotated[str | None, "Cursor of the next page; null on the last."]),
        },
        "required": ["items", "next_cursor"],
    }
    return _declare({JSON: page}, 200, "One page of results.", None)


def returns_media(
    *media_types: str, description: str = "The requested content.", other_statuses: Mapping[int, str] | None = None
) -> dict[str, Any]:
    """Declare a response that is text, bytes or an event stream."""
    return _declare(
        {media_type: _media_schema(media_type) for media_type in media_types}, 200, description, other_statuses
    )


def returns_events(*, other_statuses: Mapping[int, str] | None = None) -> dict[str, Any]:
    """Declare a stream of session events. Generators take the schema as that of each event's data."""
    return _declare({"text/event-stream": EVENT_SCHEMA}, 200, "Events whose data is an `AnyEvent`.", other_statuses)


def _media_schema(media_type: str) -> Schema:
    return {"type": "string"} if media_type.startswith("text/") else {"type": "string", "format": "binary"}


def _declare(
    schemas: Mapping[str, Schema], status: int, description: str, other_statuses: Mapping[int, str] | None
) -> dict[str, Any]:
    body = {"content": {media_type: {"schema": schema} for media_type, schema in schemas.items()}}
    responses = {
        code: {"description": meaning, **({} if code == 204 else body)}
        for code, meaning in {status: description, **(other_statuses or {})}.items()
    }
    return {"status_code": status, "response_class": Response, "responses": responses}
