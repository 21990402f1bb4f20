"""Field types and validation shared by the tables of a profile."""

from collections.abc import Sequence
from typing import Annotated

from pydantic import AfterValidator, Field

from oah.core.parsing.json_paths import parse_selector
from oah.core.parsing.validation import Schema, validate


def parse_table[SchemaT: Schema](schema: type[SchemaT], table: object, key: str, source: str) -> SchemaT:
    """Validate the table `key`. Raises InvalidRequest `invalid_profile`, naming the file and key."""
    return validate(schema, table, where=f"profile {source}", key=key, code="invalid_profile")


def _check_below_home(path: str) -> str:
    if path.startswith("/") or ".." in path.split("/"):
        raise ValueError("expected a path below HOME")
    return path


def _check_selector(text: str) -> str:
    parse_selector(text)
    return text


Strings = Sequence[str]
SomeStrings = Annotated[Sequence[str], Field(min_length=1, description="a list of at least one string")]
NonEmpty = Annotated[str, Field(min_length=1, description="a string that is not empty")]
HomePath = Annotated[str, AfterValidator(_check_below_home)]
Selector = Annotated[str, AfterValidator(_check_selector)]
