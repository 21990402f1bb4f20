"""The base class and shared field types for settings sections."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator, BaseModel, ConfigDict

from oah.core.model.lane import NAME_PATTERN


def _validate_pool_name(text: str) -> str:
    if not NAME_PATTERN.match(text):
        raise ValueError(f"'{text}' is no pool name: lower-case letters, digits, '.', '_', '-'; at most 63 characters")
    return text


PoolName = Annotated[str, AfterValidator(_validate_pool_name)]
"""A pool name that is valid in a lane."""


class Section(BaseModel):
    """Base class for settings sections. Unknown keys are rejected to catch typos."""

    model_config = ConfigDict(extra="forbid", frozen=True)
