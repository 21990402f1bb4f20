"""Validate a part of a TOML file against a specification."""

from collections.abc import Collection, Mapping
from typing import Any

from pydantic import ValidationError

from oah.core.parsing.toml_file import KeyPath, TomlFile
from oah.core.specs.base import Body
from oah.core.specs.faults import summarize_faults


def validate_table[Spec: Body](
    spec: type[Spec], data: Mapping[str, Any], file: TomlFile, *tables: tuple[str, ...], remedy: str
) -> Spec:
    """Validate `data`, which was merged from the `tables` of a TOML file, against `spec`.

    Raises InvalidRequest with `remedy` and the invalid field's line in the first table that sets the field.
    """
    try:
        return spec.model_validate(data)
    except ValidationError as error:
        faults = error.errors(include_input=False, include_url=False)
        location = min(faults, key=lambda each: each["type"] != "extra_forbidden")["loc"]
        table = max(tables, key=lambda each: _count_known_parts(file.data, (*each, *location)) - len(each))
        problem = summarize_faults(spec, faults, *table)
        raise file.refuse((*table, *location), problem.removeprefix(": "), remedy) from None


def refuse_fields_among_variables(file: TomlFile, table: tuple[str, ...], env: object, fields: Collection[str]) -> None:
    """Raise InvalidRequest if a table's `env` has a variable that is named like one of `fields`.

    TOML reads a field as a variable if it was written below the `env` header by mistake.
    """
    for name in env if isinstance(env, Mapping) else ():
        if name in fields:
            header = ".".join((*table, "env"))
            raise file.refuse((*table, "env", name), f"{name} is among the variables", f"move it above [{header}]")


def _count_known_parts(data: Any, path: KeyPath) -> int:
    for count, part in enumerate(path):
        if not isinstance(data, Mapping) or part not in data:
            return count
        data = data[part]
    return len(path)
