"""The configuration that a project gives its agents: hooks, servers, rules, variables, skills and instructions."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any


class ConfigSource(StrEnum):
    """Where an agent's project configuration comes from. With `PROGRAM`, the program's own rules of trust decide."""

    CHECKOUT = "checkout"
    TRUSTED_BRANCH = "trusted_branch"
    NONE = "none"
    PROGRAM = "program"

    @property
    def ignores_checkout(self) -> bool:
        """Whether the program must not load the checkout's configuration."""
        return self in (ConfigSource.TRUSTED_BRANCH, ConfigSource.NONE)


@dataclass(frozen=True, slots=True)
class ProjectFile:
    """The content of a file."""

    data: bytes = field(repr=False)
    is_executable: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TrustedConfig:
    """The trusted branch's configuration, which a program gets at its user's level instead of the checkout's.

    Attributes:
        settings: The entries for the program's settings file.
        permissions: The `deny`, `ask` and `allow` rules, which are passed apart from those entries.
        mcp_servers: The servers of `.mcp.json`.
        rules: The text of the rules files.
        files: Skills, subagents and commands, by path below the program's directory.
    """

    settings: Mapping[str, Any] = field(default_factory=dict, repr=False)
    permissions: Mapping[str, list[str]] = field(default_factory=dict)
    mcp_servers: Mapping[str, Mapping[str, Any]] = field(default_factory=dict, repr=False)
    rules: str = ""
    files: Mapping[str, ProjectFile] = field(default_factory=dict)


NO_CONFIG = TrustedConfig()
