"""Decide where an agent's project configuration comes from."""

from __future__ import annotations

from collections.abc import Collection

from oah.core.model.project_config import ConfigSource
from oah.core.options import SessionOptions
from oah.errors import InvalidRequest

OPTION = "project_config"
"""Also the name under which a profile lists its support."""


def choose_source(options: SessionOptions, *, has_own_permissions: bool, is_distrusted: bool) -> ConfigSource:
    """Return the source for one run. `is_distrusted` means that the user has marked the project so in the program."""
    requested = ConfigSource(options.get("project_config", ConfigSource.CHECKOUT))
    if has_own_permissions and not requested.ignores_checkout:
        return ConfigSource.PROGRAM
    return ConfigSource.NONE if is_distrusted else requested


def require_source(agent: str, options: SessionOptions, supported: Collection[str] | None, *, has_model: bool) -> None:
    """Raise InvalidRequest if a session cannot have the source that it asks for.

    `supported` is None if only the workers know the profile. An agent without a model loads no configuration.
    """
    requested = ConfigSource(options.get("project_config", ConfigSource.CHECKOUT))
    if requested.ignores_checkout and has_model and supported is not None and OPTION not in supported:
        raise InvalidRequest(
            f"the agent '{agent}' cannot ignore the checkout's configuration",
            code="option_unsupported",
            hint="choose an agent that lists project_config in `oah agent list`",
        )
    repository = options.get("repository")
    if requested is ConfigSource.TRUSTED_BRANCH and not (isinstance(repository, dict) and repository.get("name")):
        raise InvalidRequest(
            "project_config 'trusted_branch' needs a stored repository", hint="pass --repo NAME, or choose 'none'"
        )


def add_watch_default(options: SessionOptions, supported: Collection[str]) -> SessionOptions:
    """Return the options of a watch's new session. An agent that cannot ignore the checkout keeps working as before."""
    return {"project_config": "trusted_branch", **options} if OPTION in supported else options
