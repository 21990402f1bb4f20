"""Check every response of a test API against the schema that its route declares."""

import json
from collections.abc import Iterator
from functools import cache
from typing import Any

import jsonschema_rs

from oah.api import problems
from oah.api.openapi.responses import JSON
from oah.api.openapi.schemas import document_schemas, schema_of
from oah.core import documents

OPEN_DOCUMENTS = {"AnyEvent", "WaitReason"}
"""Documents whose fields vary. In all others, an undeclared field is a mismatch."""


@cache
def _components() -> dict[str, Any]:
    schemas = document_schemas().items()
    return {"schemas": {name: schema | {"additionalProperties": name in OPEN_DOCUMENTS} for name, schema in schemas}}


@cache
def _validator(schema: str) -> Any:
    return jsonschema_rs.Draft202012Validator(json.loads(schema) | {"components": _components()}, validate_formats=True)


def find_mismatches(schema: dict[str, Any], body: bytes) -> Iterator[str]:
    # The validator cannot read lone surrogates.
    document = json.loads(json.dumps(json.loads(body), ensure_ascii=False).encode(errors="replace"))
    for error in _validator(json.dumps(schema)).iter_errors(document):
        yield f"{'.'.join(part for part in error.instance_path if isinstance(part, str))}: {error.message[:600]}"


class ResponseChecker:
    """ASGI middleware that collects the mismatches."""

    def __init__(self, app: Any, *, mismatches: set[str]) -> None:
        self._app, self._mismatches = app, mismatches

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        schema = None

        async def checked_send(message: Any) -> None:
            nonlocal schema
            route = scope.get("route")
            if message["type"] == "http.response.start" and getattr(route, "include_in_schema", False):
                schema = self._declared_schema(route, message)
            elif schema is not None:
                self._mismatches.update(f"{route.name} {text}" for text in find_mismatches(schema, message["body"]))
            await send(message)

        await self._app(scope, receive, checked_send)

    def _declared_schema(self, route: Any, start: Any) -> dict[str, Any] | None:
        media_type = dict(start["headers"]).get(b"content-type", b"").decode().partition(";")[0]
        if media_type == problems.MEDIA_TYPE:
            return schema_of(documents.Problem)
        declared = route.responses.get(start["status"])
        if declared is None or (media_type and media_type not in declared.get("content", {})):
            self._mismatches.add(f"{route.name} does not declare {start['status']} {media_type}")
            return None
        return declared["content"][JSON]["schema"] if media_type == JSON else None
