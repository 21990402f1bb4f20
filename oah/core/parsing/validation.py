"""Validate decoded TOML and JSON with pydantic, and report failures as `InvalidRequest`.

Importing pydantic is slow, so modules that `oah --help` or `oah.client` load must not import this one.
"""

from __future__ import annotations

from typing import TypeVar, get_args

from pydantic import BaseModel, ConfigDict, ValidationError

from oah.core.parsing.names import did_you_mean
from oah.errors import InvalidRequest


class Schema(BaseModel):
    """A table that rejects unknown keys and does not convert between types.

    A field's `description` completes the error message "KEY must be ...".
    """

    model_config = ConfigDict(strict=True, extra="forbid", frozen=True, allow_inf_nan=False, defer_build=True)


SchemaT = TypeVar("SchemaT", bound=Schema)


def validate(schema: type[SchemaT], data: object, *, where: str = "", code: str | None = None) -> SchemaT:
    """Return `data` as an instance of `schema`.

    Raises:
        InvalidRequest: With `code`, and a message that starts with `where` and names the invalid key.
    """
    try:
        return schema.model_validate(data)
    except ValidationError as error:
        problem = _describe(schema, error)
        raise InvalidRequest(f"{where}: {problem}" if where else problem, code=code) from None


def _describe(schema: type[Schema], error: ValidationError) -> str:
    """Describe one problem. Unknown keys come first, because a misspelled key also causes a missing one."""
    problem = min(error.errors(), key=lambda each: each["type"] != "extra_forbidden")
    path: list[str] = []
    expected = "a table"
    for name in map(str, problem["loc"]):
        path.append(name)
        field = schema.model_fields.get(name)
        if field is None:
            return f"unknown key {'.'.join(path)!r}{did_you_mean(name, schema.model_fields)}"
        nested = _nested_schema(field.annotation)
        if nested is None:
            expected = field.description or "valid"
            break
        schema = nested
    key = ".".join(path)
    if problem["type"] == "missing":
        return f"{key} is missing"
    if problem["type"] == "value_error":
        reason = str(problem["ctx"]["error"])
        return f"{key}: {reason}" if key else reason
    return f"{key or 'the value'} must be {expected}"


def _nested_schema(annotation: object) -> type[Schema] | None:
    """Return the schema of a field that holds a required or optional table."""
    candidates = (annotation, *get_args(annotation))
    return next((each for each in candidates if isinstance(each, type) and issubclass(each, Schema)), None)
