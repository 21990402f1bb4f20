"""Which JSON Schemas a shared process may compile."""

from datetime import datetime
from enum import Enum
from functools import reduce
from typing import Annotated, Literal
from uuid import UUID

import pytest
from pydantic import BaseModel, Field

from oah.core.parsing.plain_schema import is_plain
from tests.support.samples.schemas import build_doubling_schema, build_pattern_schema


class Cat(BaseModel):
    kind: Literal["cat"]
    chip: str = Field(pattern=r"^[A-Z]{2}-\d{4,8}$", description="The chip's number.")


class Dog(BaseModel):
    kind: Literal["dog"]
    size: Enum("Size", "small large")


class Owner(BaseModel):
    id: UUID
    since: datetime | None = None
    pets: list[Annotated[Cat | Dog, Field(discriminator="kind")]] = Field(max_length=5)
    position: tuple[float, float]
    tags: set[str]
    counts: dict[str, Annotated[int, Field(ge=0)]]


PLAIN = {
    "empty": {},
    "pydantic": Owner.model_json_schema(),
    "invalid": {"type": "obejct"},
    "keyword as a name": {"properties": {"$id": True}, "default": {"$ref": "urn:data"}},
    "few levels": build_doubling_schema(4),
}
OTHERS = {
    "doubling": build_doubling_schema(),
    "unicode class": build_pattern_schema(1),
    "cycle": {"$defs": {"a": {"items": {"$ref": "#/$defs/a"}}}},
    "root reference": {"items": {"$ref": "#"}},
    "remote reference": {"$ref": "urn:other"},
    "reference into data": {"default": {"pattern": r"\p{L}"}, "$ref": "#/default"},
    "rare keyword": {"items": [{"unevaluatedProperties": False}]},
    "pattern as a key": {"patternProperties": {"a": {}}},
    "long repetition": {"pattern": ".{1,5000}"},
    "repeated group": {"pattern": "(a{9}){9}"},
    "repeated repetition": {"pattern": "a{9}{9}"},
    "flags": {"pattern": "(?i)a"},
    "many escapes": {"pattern": r"\W" * 90},
    "many patterns": {"anyOf": [{"pattern": f"^.+x{n}$"} for n in range(200)]},
    "large": {"enum": list(range(5_000))},
    "deep": reduce(lambda inner, _: {"items": inner}, range(5_000), {}),
}


@pytest.mark.parametrize("name", [*PLAIN, *OTHERS])
def test_only_small_and_common_schemas_are_plain(name):
    assert is_plain((PLAIN | OTHERS)[name]) == (name in PLAIN)
