"""Validate decoded TOML and JSON with pydantic, and report failures as `InvalidRequest`.

Importing pydantic is slow, so modules that `oah --help` or `oah.client` load must not import this one.
"""

from collections.abc import Mapping, Sequence
from enum import Enum
from types import NoneType
from typing import Annotated, Any, Literal, get_args, get_origin

from pydantic import BaseModel, ConfigDict, ValidationError

from oah.core.parsing.names import did_you_mean
from oah.errors import InvalidRequest


class Schema(BaseModel):
    """A table that rejects unknown keys and does not convert between types.

    A field's `description` completes the error message "KEY must be ...", and defaults to its type. Attribute
    docstrings become the profile reference.
    """

    model_config = ConfigDict(strict=True, extra="forbid", frozen=True, allow_inf_nan=False, defer_build=True)


def validate[SchemaT: Schema](
    schema: type[SchemaT], data: object, *, where: str = "", key: str = "", code: str | None = None
) -> SchemaT:
    """Return `data` as an instance of `schema`. `key` is the table's own name.

    Raises:
        InvalidRequest: With `code`, and a message that starts with `where` and names the invalid key.
    """
    try:
        return schema.model_validate(data)
    except ValidationError as error:
        problem = _describe(schema, error, key)
        raise InvalidRequest(f"{where}: {problem}" if where else problem, code=code) from None


def _describe(schema: type[Schema], error: ValidationError, key: str) -> str:
    """Describe one problem. Unknown keys come first, because a misspelled key also causes a missing one."""
    problem = min(error.errors(), key=lambda each: each["type"] != "extra_forbidden")
    expected = "a table"
    for name in problem["loc"]:
        if isinstance(name, int):
            key, expected = f"{key}[{name}]", "a table"
            continue
        key = f"{key}.{name}".removeprefix(".")
        field = schema.model_fields.get(name)
        if field is None:
            return f"unknown key {key!r}{did_you_mean(name, schema.model_fields)}"
        expected = field.description or describe_type(field.annotation)
        if (nested := nested_schema(field.annotation)) is None:
            break
        schema = nested
    if problem["type"] == "missing":
        return f"{key} is missing"
    if problem["type"] == "value_error":
        reason = str(problem["ctx"]["error"])
        return f"{key}: {reason}" if key else reason
    quoted = problem["type"] in ("int_type", "float_type", "bool_type") and isinstance(problem["input"], str)
    return f"{key or 'the value'} must be {expected}" + (", without quotes" if quoted else "")


_TYPE_NAMES = {str: "a string", int: "a whole number", float: "a number", bool: "true or false"}


def describe_type(annotation: Any) -> str:
    """Name a field's type in the terms of TOML."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Literal or (isinstance(annotation, type) and issubclass(annotation, Enum)):
        return f"one of {', '.join(map(str, arguments or annotation))}"
    if origin in (list, Sequence):
        item = describe_type(arguments[0])
        return f"a list of {item[2:]}s" if item.startswith("a ") else f"a list, each {item}"
    if origin in (dict, Mapping):
        return "a table of strings" if arguments[1] is str else "a table"
    if origin is Annotated or NoneType in arguments:
        return describe_type(arguments[0])
    return _TYPE_NAMES.get(annotation, "a table")


def nested_schema(annotation: object) -> type[Schema] | None:
    """Return the schema of a field that holds a table or a list of tables."""
    if isinstance(annotation, type) and issubclass(annotation, Schema):
        return annotation
    return next(filter(None, map(nested_schema, get_args(annotation))), None)
