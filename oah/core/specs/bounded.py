"""Limit the errors that validating a document can produce. Each error takes about a kilobyte of memory."""

from collections.abc import Sequence
from itertools import islice
from typing import Annotated, Any

from pydantic import (
    BaseModel,
    ConfigDict,
    GetCoreSchemaHandler,
    GetPydanticSchema,
    TypeAdapter,
    ValidationError,
    ValidatorFunctionWrapHandler,
    model_validator,
)

MAX_ERRORS = 20


def _limit_invalid_items(schema: object) -> None:
    """Change a pydantic core schema so that each list and map stops validating at its first invalid item.

    Each is wrapped in `_list_invalid_items`, which then finds a limited number of other invalid items.
    """
    if not isinstance(schema, dict | list | tuple):
        return
    if isinstance(schema, dict) and schema.get("type") == "union":
        schema["choices"] = list(map(_label_choice, schema["choices"]))
    for part in schema.values() if isinstance(schema, dict) else schema:
        _limit_invalid_items(part)
    if isinstance(schema, dict) and schema.get("type") in ("list", "dict") and not schema.get("fail_fast"):
        inner: Any = {**schema, "fail_fast": True}
        schema.clear()
        function = {"type": "no-info", "function": _list_invalid_items}
        schema.update(type="function-wrap", function=function, schema=inner)
        if "ref" in inner:
            schema["ref"] = inner.pop("ref")


def _label_choice(choice: Any) -> object:
    """Keep the name that a list or map in a union has in the location of an error. The wrapper would change it."""
    if not isinstance(choice, dict) or choice["type"] not in ("list", "dict") or "definition-ref" in repr(choice):
        return choice
    adapter: TypeAdapter[Any] = TypeAdapter(Annotated[Any, GetPydanticSchema(lambda *_: choice)])
    return choice, adapter.validator.title


def _list_invalid_items(value: object, validate: ValidatorFunctionWrapHandler) -> object:
    try:
        return validate(value)
    except ValidationError as error:
        faults: list[Any] = error.errors(include_url=False)
        if not (isinstance(value, list | dict) and faults[0]["loc"]):
            raise
    latest = faults
    keys: Sequence[object] = range(len(value)) if isinstance(value, list) else list(value)
    while latest and len(faults) < MAX_ERRORS and latest[0]["loc"][0] in keys:
        latest = _find_next_faults(value, keys.index(latest[0]["loc"][0]) + 1, validate)
        faults += latest
    raise ValidationError.from_exception_data("items", faults[:MAX_ERRORS])


def _find_next_faults(
    value: list[object] | dict[object, object], start: int, validate: ValidatorFunctionWrapHandler
) -> list[Any]:
    """Return the errors of the first invalid item at or after a position."""
    try:
        validate(value[start:] if isinstance(value, list) else dict(islice(value.items(), start, None)))
    except ValidationError as error:
        faults = [fault for fault in error.errors(include_url=False) if fault["loc"]]
        for fault in faults if isinstance(value, list) else ():
            fault["loc"] = (start + int(fault["loc"][0]), *fault["loc"][1:])
        return faults
    return []


class BoundedModel(BaseModel):
    """A model that reports at most `MAX_ERRORS` unknown fields, and as many errors for each list or map."""

    model_config = ConfigDict(extra="forbid", defer_build=True)

    @classmethod
    def __get_pydantic_core_schema__(cls, source: type[BaseModel], handler: GetCoreSchemaHandler, /) -> Any:
        schema = handler(source)
        _limit_invalid_items(schema)
        return schema

    @model_validator(mode="before")
    @classmethod
    def _drop_surplus_unknown_fields(cls, data: object) -> object:
        if not isinstance(data, dict) or len(data) <= MAX_ERRORS:
            return data
        known = {field.alias or name for name, field in cls.model_fields.items()}
        unknown = (name for name in data if name not in known)
        kept = known.union(islice(unknown, MAX_ERRORS))
        return {name: value for name, value in data.items() if name in kept}
