"""Describe pydantic's validation errors in terms of the request's JSON fields."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, get_args

from pydantic import BaseModel

from oah.core.parsing.masking import MASK, looks_like_token
from oah.core.parsing.names import nearest_name

_UNKNOWN_FIELD = "extra_forbidden"
_MAX_NAME_LENGTH = 200


def summarize_faults(annotation: object, faults: Sequence[Mapping[str, Any]], *location: str) -> str:
    """Return "field: problem" for one of the errors in a value of this type.

    An unknown field comes first, because a misspelled field also causes a missing one. A validator's own message
    comes next, because the other members of a union only report the wrong type.
    """
    fault = min(faults, key=lambda each: (each["type"] != _UNKNOWN_FIELD, each["type"] != "value_error"))
    path, known = list(location), dict(_list_fields(annotation))
    siblings = known
    for part in fault["loc"]:
        siblings = known
        if part in known:
            annotation = known[part]
            known = dict(_list_fields(annotation))
        elif part in (getattr(each, "__name__", None) for each in _list_types(annotation)):
            continue  # pydantic names the member of a union that it tried.
        path.append(shorten_name(part))
    message = f"{'.'.join(path)}: {fault_message(fault)}"
    if fault["type"] == _UNKNOWN_FIELD and (nearest := _nearest_field(shorten_name(fault["loc"][-1]), siblings)):
        return f"{message}; did you mean '{nearest}'?"
    return message


def shorten_name(part: object) -> str:
    """Return one part of an error's location. The sender chose it, so it can be very long, or a credential."""
    name = str(part)[:_MAX_NAME_LENGTH]
    return MASK if looks_like_token(name) else name


def fault_message(fault: Mapping[str, Any]) -> str:
    """Return an error's message without pydantic's prefix and class names."""
    if fault["type"] == "model_type":
        return "Input should be an object"
    return str(fault["msg"]).removeprefix("Value error, ")


def _nearest_field(unknown: str, known: Mapping[str, object]) -> str | None:
    """Find a field that the text abbreviates or resembles. A forgotten unit does not count as a difference."""
    if len(longer := [name for name in known if name.startswith(unknown)]) == 1:
        return longer[0]
    names = {name.removesuffix("_seconds").removesuffix("_bytes"): name for name in known} | {n: n for n in known}
    return names.get(nearest_name(unknown, names) or "")


def _list_types(annotation: object) -> Iterator[object]:
    yield annotation
    for argument in get_args(annotation):
        yield from _list_types(argument)


def _list_fields(annotation: object) -> Iterator[tuple[str, object]]:
    """Yield the JSON names and types of the fields of all models in a type."""
    for model in _list_types(annotation):
        if isinstance(model, type) and issubclass(model, BaseModel):
            for name, field in model.model_fields.items():
                if name not in getattr(model, "excluded", ()):
                    yield field.alias or name, field.annotation
