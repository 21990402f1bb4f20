"""Decide where an agent's project configuration comes from."""

from collections.abc import Collection

from oah.core.model.forges.labels import REPOSITORY_LABEL
from oah.core.model.sessions.project_config import ConfigSource
from oah.core.model.sessions.session import Session
from oah.core.options import ProjectConfig, SessionOptions
from oah.errors import Forbidden, InvalidRequest

OPTION = "project_config"
"""The name of the session option. A profile lists its support under the same name."""


def choose_source(options: SessionOptions, *, has_own_permissions: bool, is_distrusted: bool) -> ConfigSource:
    """Return where the project configuration for one run comes from.

    `is_distrusted` means that the user has marked the project as untrusted in the agent program.
    """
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
    """Make a watch's new session take its configuration from the trusted branch, unless its options say otherwise.

    The options stay unchanged for an agent that cannot ignore the checkout's configuration.
    """
    return {"project_config": "trusted_branch", **options} if OPTION in supported else options


def inherit_source(
    child: Session, parent: Session, supported: Collection[str] | None, *, has_model: bool
) -> SessionOptions:
    """Return the options of a child session, which must not load a checkout that its parent ignores.

    Raises Forbidden if the child asks for that, or InvalidRequest if its agent cannot ignore a checkout.
    Under a watch, such an agent keeps working, as it does in the watch's own sessions.
    """
    limit = ConfigSource(parent.options.get("project_config", ConfigSource.CHECKOUT))
    if not limit.ignores_checkout:
        return child.options
    if requested := child.options.get("project_config"):
        if not ConfigSource(requested).ignores_checkout:
            raise Forbidden("the parent's session ignores the checkout's configuration", code="child_permissions")
        return child.options
    if has_model and OPTION not in (supported or ()) and REPOSITORY_LABEL in parent.labels:
        return child.options
    is_stored = child.repository is not None and child.repository.name is not None
    source: ProjectConfig = "trusted_branch" if limit is ConfigSource.TRUSTED_BRANCH and is_stored else "none"
    options: SessionOptions = {**child.options, "project_config": source}
    require_source(child.lane.profile, options, supported, has_model=has_model)
    return options
