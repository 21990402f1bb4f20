"""Convert the types in `oah.core.documents` to JSON Schema."""

import inspect
from types import NoneType
from typing import Annotated, Any, Literal, NotRequired, Union, get_args, get_origin, get_type_hints, is_typeddict

from oah.core import documents
lazy from oah.core.documents.events import AnyEvent

Schema = dict[str, Any]

REFERENCE = "#/components/schemas/{model}"
EVENT_SCHEMA: Schema = {"$ref": REFERENCE.format(model="AnyEvent")}

_SCALARS: dict[object, Schema] = {
    str: {"type": "string"},
    int: {"type": "integer"},
    float: {"type": "number"},
    bool: {"type": "boolean"},
    None: {"type": "null"},
    NoneType: {"type": "null"},
    documents.Timestamp: {"type": "string", "format": "date-time"},
    Any: {},
}


def schema_of(annotation: Any) -> Schema:
    """Return the schema of a type. Document types become references into `document_schemas`."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if is_typeddict(annotation):
        return {"$ref": REFERENCE.format(model=annotation.__name__)}
    if origin is Annotated:
        return {**schema_of(arguments[0]), "description": arguments[1]}
    if origin is Union:
        return {"anyOf": [schema_of(option) for option in arguments]}
    if origin is Literal:
        return {"type": "string", "enum": list(arguments)}
    if origin is list:
        return {"type": "array", "items": schema_of(arguments[0])}
    if origin is dict:
        return {"type": "object", "additionalProperties": schema_of(arguments[1]) or True}
    return schema_of(arguments[0]) if origin is NotRequired else dict(_SCALARS[annotation])


def document_schemas() -> dict[str, Schema]:
    """Return the schema of every exported document type, by name."""
    schemas = {name: _object_schema(document) for name, document in inspect.getmembers(documents, is_typeddict)}
    return schemas | _event_schemas()


def _event_schemas() -> dict[str, Schema]:
    schemas: dict[str, Schema] = {}
    by_type: dict[str, str] = {}
    for event in get_args(AnyEvent):
        fields = get_type_hints(event)
        schemas |= {each.__name__: _object_schema(each) for each in (event, fields["data"])}
        by_type |= dict.fromkeys(get_args(fields["type"]), schema_of(event)["$ref"])
    union = {
        "description": "An event, whose `type` determines its `data`. Later releases may add types.",
        "oneOf": [schema_of(event) for event in get_args(AnyEvent)],
        "discriminator": {"propertyName": "type", "mapping": by_type},
    }
    return {**schemas, "AnyEvent": union}


def _object_schema(document: type) -> Schema:
    fields = get_type_hints(document, include_extras=True)
    return {
        "type": "object",
        "title": document.__name__,
        "description": inspect.getdoc(document),
        "properties": {name: schema_of(annotation) for name, annotation in fields.items()},
        "required": [name for name, annotation in fields.items() if get_origin(annotation) is not NotRequired],
    }
