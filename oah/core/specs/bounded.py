"""Limit the errors that validating a document can produce. Each error takes about a kilobyte of memory."""

from __future__ import annotations

from itertools import islice
from typing import Any

from pydantic import BaseModel, ConfigDict, GetCoreSchemaHandler, model_validator

MAX_ERRORS = 20


def _stop_at_first_invalid_item(schema: object) -> None:
    if isinstance(schema, dict):
        if schema.get("type") in ("list", "dict"):
            schema["fail_fast"] = True
        schema = list(schema.values())
    if isinstance(schema, list | tuple):
        for part in schema:
            _stop_at_first_invalid_item(part)


class BoundedModel(BaseModel):
    """A model that reports at most `MAX_ERRORS` unknown fields, and the first invalid item of each list or map."""

    model_config = ConfigDict(extra="forbid")

    @classmethod
    def __get_pydantic_core_schema__(cls, source: type[BaseModel], handler: GetCoreSchemaHandler, /) -> Any:
        schema = handler(source)
        _stop_at_first_invalid_item(schema)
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
