"""A repository's environment: the commands, variables and instructions with which an agent works on it."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

FILE_NAME = "oah-env.toml"
MAX_FILE_BYTES = 32 * 1024
VARIABLE_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")
_RESERVED_VARIABLE = re.compile(
    r"OAH_.*|HOME|TMPDIR|SHELL|ENV|BASH_ENV|ZDOTDIR|LD_PRELOAD|LD_AUDIT|NODE_USE_ENV_PROXY|(?i:(https?|all|no)_proxy)"
)


def is_reserved_variable(name: str) -> bool:
    """Return whether a variable selects OAH's own settings, the proxy, or code that every program loads."""
    return _RESERVED_VARIABLE.fullmatch(name) is not None


@dataclass(frozen=True, slots=True, kw_only=True)
class EnvironmentFile:
    """The content of a repository's file.

    Attributes:
        check_entries: The list from which `check` was joined, if the file has one.
        places: The file's name and line for each field and `env.NAME`, if they were asked for.
    """

    setup: str | None = None
    setup_inputs: Sequence[str] = ()
    check: str | None = None
    check_entries: Sequence[str] = ()
    env: Mapping[str, str] = field(default_factory=dict)
    instructions: str | None = None
    reads: Sequence[str] = ()
    places: Mapping[str, str] = field(default_factory=dict)
