"""Decide where an agent's project configuration comes from."""

from __future__ import annotations

from oah.core.model.project_config import ConfigSource


def choose_source(*, has_own_permissions: bool, is_distrusted: bool) -> ConfigSource:
    """Return the source for one run. `is_distrusted` means that the user has marked the project so in the program."""
    if has_own_permissions:
        return ConfigSource.PROGRAM
    return ConfigSource.NONE if is_distrusted else ConfigSource.CHECKOUT
