"""Decide whether a profile supports the *portable* options of a session or run.

A portable option, such as `model`, has the same name for all agents, and each profile translates it for its program.
"""

from collections.abc import Collection, Mapping
from typing import get_args

from oah.core.options import AGENT_RUN_OPTIONS, AGENT_SESSION_OPTIONS, Permissions, SessionOptions
from oah.errors import Forbidden, InvalidRequest


def requested_options(options: Mapping[str, object]) -> list[str]:
    """Name the portable options that are set. A permission level is named like `permissions=ask`."""
    names = (name for name in AGENT_SESSION_OPTIONS + AGENT_RUN_OPTIONS if name in options)
    return [f"{name}={options[name]}" if name == "permissions" else name for name in names]


def require_support(agent: str, options: Mapping[str, object], supported: Collection[str] | None) -> None:
    """Raise InvalidRequest `option_unsupported` if an option is set that the agent does not support.

    `supported` is None if only the workers know the profile. Nothing is checked then.
    """
    if supported is not None and (missing := [name for name in requested_options(options) if name not in supported]):
        raise InvalidRequest(
            f"the agent '{agent}' does not support {', '.join(missing)}",
            code="option_unsupported",
            hint=f"its options: {', '.join(sorted(supported)) or 'none'}",
        )


def child_permissions(requested: Permissions | None, parent: SessionOptions) -> Permissions | None:
    """Return the permission level of a child session, which by default inherits a restricted parent's level.

    Raises Forbidden if the requested level is higher than the parent's.
    """
    limit, levels = parent.get("permissions", "all"), get_args(Permissions)
    if requested is not None and levels.index(requested) > levels.index(limit):
        raise Forbidden(f"the parent's session has only the permissions '{limit}'", code="child_permissions")
    return requested or (None if limit == "all" else limit)
