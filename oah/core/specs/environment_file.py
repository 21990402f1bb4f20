"""Parse the file in which a repository describes its environment."""

from itertools import dropwhile
from typing import Annotated

from pydantic import BeforeValidator, Field

from oah.core.model.repositories.environment_file import (
    MAX_FILE_BYTES,
    VARIABLE_NAME,
    EnvironmentFile,
    is_reserved_variable,
)
from oah.core.parsing.text import decode_text
from oah.core.parsing.toml_file import TomlFile, read_toml
from oah.core.specs.base import Body
from oah.core.specs.files import refuse_fields_among_variables, validate_table
from oah.core.specs.repository import RepositoryNames, RepositoryPath, RepositorySpec, Text
from oah.core.specs.session import SessionSpec
from oah.errors import InvalidRequest

_MAX_INTEGER_BITS = 4096
_MAX_KEY_PARTS = 4
"""The most parts that a dotted key in the file may have.

A valid key has at most two. A slightly longer one is let through, because the validation gives a more exact error.
"""
_STORED_ONLY = "only the stored repository can set it; remove it here, and use `oah repo set` or `oah apply`"


def _join_lines(value: object) -> object:
    return "\n".join(value) if isinstance(value, list) and all(isinstance(each, str) for each in value) else value


def _as_list(value: object) -> object:
    return [value] if isinstance(value, str) else value


_Lines = Annotated[Text | None, BeforeValidator(_join_lines)]


class _FileSpec(Body):
    setup: _Lines = None
    setup_inputs: Annotated[list[RepositoryPath], BeforeValidator(_as_list)] = Field(default=[], max_length=50)
    check: _Lines = None
    instructions: _Lines = None
    reads: Annotated[RepositoryNames, BeforeValidator(_as_list)] = Field(default=[])
    env: dict[str, object] = Field(default={})


def read_file_text(name: str, content: bytes) -> str:
    """Decode a file's content. Raises InvalidRequest."""
    if len(content) > MAX_FILE_BYTES:
        raise InvalidRequest(f"{name} has more than {MAX_FILE_BYTES} bytes", hint="move long commands into scripts")
    return decode_text(content, source=name)


def parse_environment_file(name: str, text: str, *, with_places: bool = False) -> EnvironmentFile:
    """Parse a file. Raises InvalidRequest with the file's name, the line and the remedy."""
    file, fields = read_toml(name, text, max_key_parts=_MAX_KEY_PARTS), _FileSpec.model_fields.keys()
    for key in file.data:
        if key not in fields and (key in RepositorySpec.model_fields or key in SessionSpec.model_fields):
            raise file.refuse([key], f"this file cannot set {key}", _STORED_ONLY)
    refuse_fields_among_variables(file, (), file.data.get("env"), fields)
    spec = validate_table(_FileSpec, file.data, file, (), remedy=f"the file's fields are {', '.join(fields)}")
    for key, command in (("setup", spec.setup), ("check", spec.check)):
        if "\u00a0" in (command or ""):  # A shell would take it for part of a word.
            raise file.refuse([key], f"{key} has a no-break space", "replace it with an ordinary space")
    paths = (*((key,) for key in file.data), *(("env", key) for key in spec.env)) if with_places else ()
    return EnvironmentFile(
        setup=spec.setup and spec.setup.strip(),
        setup_inputs=spec.setup_inputs,
        check=spec.check and spec.check.strip(),
        check_entries=_list_entries(file.data.get("check")),
        env={key: _read_variable(file, key, value) for key, value in spec.env.items()},
        instructions=spec.instructions and spec.instructions.strip(),
        reads=spec.reads,
        places={".".join(path): f"{name}, line {file.find_line(path)}" for path in paths},
    )


def _list_entries(check: object) -> tuple[str, ...]:
    """Return the commands of a `check` that is given as a list, or an empty tuple for any other value.

    Leading white space is removed, as it is from the joined command.
    """
    entries = list(dropwhile(lambda each: not each.strip(), check)) if isinstance(check, list) else []
    return (entries[0].lstrip(), *entries[1:]) if entries else ()


def _read_variable(file: TomlFile, name: str, value: object) -> str:
    path = ("env", name)
    if not VARIABLE_NAME.fullmatch(name):
        raise file.refuse(path, f"'{name[:80]}' is not a valid variable name", "use letters, digits and '_'")
    if is_reserved_variable(name):
        raise file.refuse(path, f"this file cannot set {name}", _STORED_ONLY)
    if isinstance(value, dict) and "secret" in value:
        raise file.refuse(path, f"this file cannot give {name} a secret", _STORED_ONLY)
    if isinstance(value, int) and value.bit_length() <= _MAX_INTEGER_BITS:
        return str(value).lower()
    if not isinstance(value, str) or "\0" in value:  # As a number, version 3.10 would become 3.1.
        raise file.refuse(path, f"the value of {name} is not a text", "put it in double quotes")
    return value
