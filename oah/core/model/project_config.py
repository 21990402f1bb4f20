"""The configuration that a project gives its agents: hooks, servers, rules, variables, skills and instructions."""

from __future__ import annotations

from enum import StrEnum


class ConfigSource(StrEnum):
    """Where an agent's project configuration comes from. With `PROGRAM`, the program's own rules of trust decide."""

    CHECKOUT = "checkout"
    NONE = "none"
    PROGRAM = "program"
