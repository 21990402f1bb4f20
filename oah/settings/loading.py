"""Load the settings, and explain invalid ones without showing their values."""

from collections.abc import Mapping
from typing import Any

from pydantic import ValidationError

from oah.core.parsing.names import did_you_mean
from oah.errors import InvalidRequest
from oah.settings.root import Settings
from oah.settings.sources import env_name, read_sources, setting_paths


def load(overrides: Mapping[str, Any]) -> Settings:
    """Load the settings, ignoring overrides that are None.

    Raises:
        InvalidRequest: With code `invalid_settings`, naming each invalid setting.
    """
    try:
        return Settings(**_drop_unset(overrides))
    except ValidationError as error:
        problems = "; ".join(_describe(problem) for problem in error.errors())
        raise InvalidRequest(f"invalid settings: {problems}", code="invalid_settings") from None


def _drop_unset(overrides: Mapping[str, Any]) -> dict[str, Any]:
    nested = {name: _drop_unset(value) if isinstance(value, Mapping) else value for name, value in overrides.items()}
    return {name: value for name, value in nested.items() if value is not None and value != {}}


def _describe(problem: Mapping[str, Any]) -> str:
    """Name the setting as the user wrote it: as a key in the file or as a variable."""
    path, reason = problem["loc"], str(problem["msg"]).removeprefix("Value error, ")
    if not path:
        return reason
    environment, file = read_sources(Settings)
    in_file = file.defines(path) and not environment.defines(path)
    if problem["type"] == "extra_forbidden":
        depth = len(path) - 1
        siblings = [known[depth:] for known in setting_paths(Settings) if known[:depth] == path[:depth]]
        names = [".".join(rest) if in_file else "__".join(rest).upper() for rest in siblings]
        reason = f"unknown setting{did_you_mean(str(path[-1]), names)}"
    name = f"{'.'.join(map(str, path))} in {file.name}" if in_file else env_name(path)
    return f"{name}: {reason}"
