"""Render the tables of docs/reference/settings.md from the docstrings in oah/settings."""

import ast
import inspect
import json
from collections.abc import Iterator
from functools import cache
from itertools import pairwise

from pydantic import BaseModel, SecretStr
from pydantic.fields import FieldInfo

from oah.settings import Settings
from oah.settings.coercion import base_type, choices, is_section
from oah.settings.sources import env_name

TITLES = {
    "scale": "Scaling",
    "mail": "Mailboxes and messages",
    "retry": "Retries",
    "bus": "Event bus",
    "oidc": "Single sign-on",
}
SELF_EXPLANATORY = {"worker", "limits", "redis", "mail", "schedules", "watch", "bus", "gateway"}
"""Sections whose docstring only repeats their title."""
BOUNDS = {"gt": "above", "ge": "at least", "lt": "below", "le": "at most"}
HEAD = "| Variable | Default | Description |\n|---|---|---|\n"


def settings() -> str:
    """Render one table for the top-level settings and one for each section."""
    general, sections = "", ""
    for name, info in Settings.model_fields.items():
        rows = "".join(_rows(Settings, (name,)))
        if is_section(info.annotation):
            introduction = "" if name in SELF_EXPLANATORY else f"{inspect.getdoc(info.annotation)}\n\n"
            sections += f"\n## {TITLES.get(name, name.title())}\n\n{introduction}{HEAD}{rows}"
        else:
            general += rows
    return f"## General\n\n{HEAD}{general}{sections}"


def _rows(model: type[BaseModel], path: tuple[str, ...]) -> Iterator[str]:
    info = model.model_fields[path[-1]]
    if is_section(info.annotation):
        for name in info.annotation.model_fields:
            yield from _rows(info.annotation, (*path, name))
    else:
        description = _docstrings(model).get(path[-1], "")
        values = _describe_choices(info, description) + _describe_range(info) if description else ""
        yield f"| `{env_name(path)}` | `{_default(info)}` | {description}{values} |\n"


@cache
def _docstrings(model: type[BaseModel]) -> dict[str, str]:
    return {
        field.target.id: " ".join(text.value.value.split()).replace("|", "\\|")
        for field, text in pairwise(ast.parse(inspect.getsource(model)).body[0].body)
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }


def _default(info: FieldInfo) -> str:
    value = info.get_default(call_default_factory=True)
    if isinstance(value, SecretStr):
        return value.get_secret_value()
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    if isinstance(value, tuple):
        return json.dumps(value)
    return "none" if value is None else str(value)


def _describe_choices(info: FieldInfo, description: str) -> str:
    """List a setting's choices, unless its description names them all."""
    names = [f"`{each}`" for each in choices(base_type(info.annotation))]
    if not description or all(name in description for name in names):
        return ""
    return f" One of {', '.join(names)}."


def _describe_range(info: FieldInfo) -> str:
    """State the limits of a number."""
    limits = [
        f"{words} {getattr(constraint, name):.15g}"
        for name, words in BOUNDS.items()
        for constraint in info.metadata
        if getattr(constraint, name, None) is not None
    ]
    return f" Range: {', '.join(limits)}." if limits else ""
