"""The base class and shared field types for settings sections."""

import os
import re
from pathlib import Path
from typing import Annotated

from pydantic import AfterValidator, BaseModel, ConfigDict, ValidationInfo, field_validator

from oah.core.model.dispatch.lane import NAME_PATTERN
from oah.core.parsing.git_url import URL_SCHEMES, parse_git_url
from oah.settings.coercion import coerce


def _validate_pool_name(text: str) -> str:
    if not NAME_PATTERN.match(text):
        raise ValueError(f"invalid pool name '{text}': use up to 63 lowercase letters, digits, '.', '_' or '-'")
    return text


PoolName = Annotated[str, AfterValidator(_validate_pool_name)]
"""A pool name that is valid in a lane."""


def _absolute(path: Path | str) -> Path:
    return Path(os.path.abspath(os.path.expanduser(path)))


def _to_location(value: Path | str) -> Path | str:
    if isinstance(value, Path) or not re.match(r"\w+://|[\w.-]+@[^/]+:", value):
        return _absolute(value)
    if value not in URL_SCHEMES:
        parse_git_url(value, prefix=True)
    return value


RepositoryLocation = Annotated[str | Path, AfterValidator(_to_location)]
"""A URL prefix as a string, or an absolute path."""

AbsolutePath = Annotated[Path, AfterValidator(_absolute)]
"""A path that is resolved against the current directory when the settings are loaded."""


class Section(BaseModel):
    """Base class for settings sections. Unknown keys are rejected to catch typos."""

    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True, defer_build=True)

    @field_validator("*", mode="before")
    @classmethod
    def _parse_text(cls, value: object, info: ValidationInfo) -> object:
        name = str(info.field_name)
        return coerce(name, cls.model_fields[name].annotation, value)
