"""Find the restrictions of a run that only a later release can enforce."""

from typing import get_args

from oah.core.model.fields import RUN_SHAPE, SESSION_SHAPE
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.core.model.stored import describe_restrictions
from oah.core.options import Permissions, ProjectConfig
from oah.errors import AgentError

_KNOWN_VALUES = {"permissions": get_args(Permissions), "project_config": get_args(ProjectConfig)}


def require_known_restrictions(run: Run, session: Session) -> None:
    """Raise AgentError `restriction_unknown` if a run or its session has an unknown restriction or level."""
    names = SESSION_SHAPE.list_unknown_restrictions(session.options) + RUN_SHAPE.list_unknown_restrictions(run.options)
    for name, known in _KNOWN_VALUES.items():
        if (value := session.options.get(name)) not in (None, *known):
            names.append(f"{name}={value}")
    if names:
        hint = f"upgrade the workers, then run: oah run requeue {run.id}"
        raise AgentError(describe_restrictions(names), code="restriction_unknown", hint=hint)
