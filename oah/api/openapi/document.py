"""Complete FastAPI's OpenAPI document with the parts that all routes share."""

import json
import re
from collections.abc import Iterable
from typing import Any

from fastapi import APIRouter, FastAPI

from oah.api import problems
from oah.api.auth import PROTECTED_PREFIX
from oah.api.openapi.responses import JSON
from oah.api.openapi.schemas import REFERENCE, Schema, document_schemas, schema_of
from oah.api.schemas.requests import BatchItem
from oah.core import documents

INTRODUCTION = """\
OAH runs CLI agents on a pool of workers. Create a **session**, submit a **run** to it, follow the run's **events**, and
fetch its **result**.

Send an API key as a bearer token. `oah up` writes one to `admin.key` in its data directory.
Errors are RFC 9457 problem details with a
stable `code`. Later releases may add fields, so ignore those that you do not know.
"""

PROBLEMS = {
    "400": "A value is invalid.",
    "401": "The API key is missing, unknown, expired or revoked.",
    "403": "The key lacks the required scope.",
    "404": "The resource does not exist in the caller's workspace.",
    "409": "The resource's state does not allow the request.",
    "413": "The request or one of its values is too large.",
    "422": "The request does not match its schema. `errors` lists the fields.",
    "429": "A quota or rate limit was reached. See `Retry-After`.",
    "503": "A dependency is unavailable. See `Retry-After`.",
}

SHARED_PARAMETERS = {
    "address": "Address of the mailbox.",
    "delivery_id": "ID of the delivery.",
    "dead_letter": "ID of the dead letter.",
    "erasure_id": "ID of the erasure.",
    "job_id": "ID of the job, or a unique prefix or suffix.",
    "key": "ID of the API key, or a unique prefix or suffix.",
    "lease_id": "ID of the lease, as returned by a receive.",
    "message_id": "ID of the message.",
    "request_id": "ID of the bus request.",
    "rollout_id": "ID of the rollout, or a unique prefix or suffix.",
    "run_id": "ID of the run, or a unique prefix or suffix.",
    "schedule_id": "ID or name of the schedule.",
    "session_id": "ID of the session, or a unique prefix or suffix.",
    "webhook_id": "ID of the webhook, or a unique prefix or suffix.",
    "worker_id": "ID or name of the worker.",
    "seq": "Sequence number of the message.",
    "host": "Only include the workers on this host.",
    "pool": "Name of the worker pool.",
    "workspace": "Name or ID of a workspace.",
    "cursor": "The `next_cursor` of the previous page.",
    "limit": "Maximum number of entries to return.",
    "agent": "Only include this agent profile.",
    "code": "Only include this error code.",
    "kind": "Only include this kind.",
    "session": "Only include this session.",
    "since": "Only include entries from this time on.",
    "state": "Only include this state.",
    "after": "ID of the event to resume after.",
    "Last-Event-ID": "ID of the event to resume after. Overrides `after`.",
    "Idempotency-Key": "Makes a repeated request return the first result. Up to 255 visible ASCII characters.",
}
"""Descriptions of parameters that mean the same on every route. A route's own description takes precedence."""


def build_openapi(routers: Iterable[APIRouter], version: str) -> dict[str, Any]:
    """Build the OpenAPI document. An operation's ID is its function name."""
    app = FastAPI(
        title="OAH", description=INTRODUCTION, version=version, generate_unique_id_function=lambda route: route.name
    )
    for router in routers:
        app.include_router(router)
    document = app.openapi()
    components = document["components"]
    schemas = _request_schemas(components["schemas"]) | document_schemas()
    problem = {problems.MEDIA_TYPE: {"schema": schema_of(documents.Problem)}}
    for path, operations in document["paths"].items():
        for operation in operations.values():
            _describe(operation)
            _name_inline_schemas(operation, schemas)
            if path.startswith(PROTECTED_PREFIX):
                operation["security"] = [{"bearerKey": []}]
                _add_problems(operation["responses"], problem)
            elif "422" in operation["responses"]:
                operation["responses"]["422"] = {"$ref": "#/components/responses/Error422"}
    components["schemas"] = dict(sorted(schemas.items()))
    components["responses"] = {
        f"Error{code}": {"description": text, "content": problem} for code, text in PROBLEMS.items()
    }
    components["securitySchemes"] = {
        "bearerKey": {"type": "http", "scheme": "bearer", "description": "An API key, or the key of an active run."}
    }
    return document


def _add_problems(responses: dict[str, Any], problem: dict[str, Any]) -> None:
    """Add the standard error responses to a route that requires authentication.

    If the route declares its own response for one of those statuses, the two are merged. A 422 response is replaced.
    """
    for code, text in PROBLEMS.items():
        own = responses.get(code) if code != "422" else None  # FastAPI declares its own form of 422.
        if own is None:
            responses[code] = {"$ref": f"#/components/responses/Error{code}"}
        else:
            responses[code] = {"description": f"{text} {own['description']}", "content": own["content"] | problem}


def _request_schemas(generated: dict[str, Schema]) -> dict[str, Schema]:
    schemas = {name: schema for name, schema in generated.items() if not name.endswith("ValidationError")}
    # The batch route validates each item itself, so FastAPI does not know their type.
    schemas["BatchItem"] = BatchItem.model_json_schema(ref_template=REFERENCE)
    del schemas["BatchItem"]["$defs"]
    del schemas["BatchItem"]["required"]  # An incomplete item gets its own error; the request is still valid.
    schemas["BatchBody"]["properties"]["items"]["items"] = {"$ref": REFERENCE.format(model="BatchItem")}
    for name, schema in schemas.items():
        for field in schema.get("properties", {}).values():
            # Generated clients send a declared default or demand the field, and in a PATCH that would reset it.
            default = field.pop("default", None)
            if default not in (None, "") and not name.endswith("Changes"):
                field["description"] = f"{field.get('description', '')} Default: `{json.dumps(default)}`."
    return schemas


def _describe(operation: dict[str, Any]) -> None:
    """Use the docstring's first sentence as the summary, and describe the scope and the shared parameters."""
    operation["summary"] = re.split(r"\.(?:\s|$)", operation["description"])[0]
    if scope := operation.get("x-oah-scope"):
        alternative = " or a run key" if operation.get("x-oah-run-key") else ""
        operation["description"] += f"\n\nRequires the `{scope}` scope{alternative}."
    for parameter in operation.get("parameters", ()):
        if parameter["name"] in SHARED_PARAMETERS:
            parameter.setdefault("description", SHARED_PARAMETERS[parameter["name"]])


def _name_inline_schemas(operation: dict[str, Any], schemas: dict[str, Schema]) -> None:
    """Move page schemas to the components, so that a generator creates one named type for each."""
    content = operation["responses"].get("200", {}).get("content", {}).get(JSON, {})
    if name := content.get("schema", {}).get("title"):
        schemas[name], content["schema"] = content["schema"], {"$ref": REFERENCE.format(model=name)}
