"""Convert the text of a setting to its field's type.

The field's annotation and the suffix of its name select the parser, so a new setting needs no code here. Values that
are not recognized are passed on for pydantic to validate.
"""

import json
import os
import re
from enum import Enum
from pathlib import Path
from types import NoneType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from pydantic import BaseModel, SecretStr

from oah.core.parsing.names import match_name
from oah.core.parsing.values import parse_duration, parse_list, parse_size, unquote

_PLAIN_NUMBER = re.compile(r"[+-]?[\d_]{1,11}(\.\d*)?")
_SCHEME_ALIASES = {"valkey": "redis", "valkeys": "rediss"}


def coerce(name: str, annotation: Any, value: Any) -> Any:
    """Parse `value` for the field `name`. Raises ValueError, without the value in its message."""
    if not isinstance(value, str):
        return value
    kind, text = base_type(annotation), unquote(value)
    is_url = name.rpartition("_")[2] == "url"
    if kind is SecretStr and not is_url and name != "api_key":
        return value.rstrip("\r\n")  # Quotes and spaces may be part of a password.
    if choice := match_name(text, choices(kind)):
        return choice
    if text.lower() in ("none", "null") and NoneType in get_args(annotation) and (is_url or kind is not str):
        return None
    if kind in (int, float):
        return _parse_number(text, unit=name.rpartition("_")[2])
    return _normalize_scheme(text) if is_url else _parse_by_type(kind, text)


def base_type(annotation: Any) -> Any:
    """Return a type without its `| None` and `Annotated` wrappers."""
    if get_origin(annotation) in (Union, Annotated):
        return base_type(get_args(annotation)[0])
    return annotation


def choices(kind: Any) -> list[str]:
    """Return the values of an enum or literal type, or an empty list for other types."""
    if isinstance(kind, type) and issubclass(kind, Enum):
        return [str(member.value) for member in kind]
    return [each for each in get_args(kind) if isinstance(each, str)] if get_origin(kind) is Literal else []


def is_section(kind: Any) -> bool:
    """Return whether a type is a nested group of settings."""
    return isinstance(kind, type) and issubclass(kind, BaseModel)


def _parse_number(text: str, *, unit: str) -> object:
    if _PLAIN_NUMBER.fullmatch(text):
        return text
    if unit in ("seconds", "hours", "days"):
        return parse_duration(text, unit=unit)
    return parse_size(text) if unit == "bytes" else text


def _parse_by_type(kind: Any, text: str) -> object:
    if kind is Path:
        return os.path.expanduser(text)
    if get_origin(kind) in (tuple, list):
        return parse_list(f"[{text}]" if text.startswith("{") else text)
    if get_origin(kind) is dict or is_section(kind):
        try:
            return json.loads(text)
        except json.JSONDecodeError as error:
            raise ValueError(f"expected a JSON object: {error}") from None
        except ValueError:  # An integer is too long.
            raise ValueError("expected a JSON object") from None
    return text


def _normalize_scheme(url: str) -> str:
    """Lowercase a URL's scheme, and map the spellings that hosting providers and SQLAlchemy users have."""
    scheme, separator, rest = url.partition("://")
    if not separator or not re.fullmatch(r"[\w+]+", scheme):
        return url
    scheme = re.sub(r"^postgres(ql)?\+\w+", "postgresql", scheme.lower())
    return f"{_SCHEME_ALIASES.get(scheme, scheme)}://{rest}"
