"""Decide for each run whether the user's own settings may approve its calls."""

from collections.abc import Mapping
from typing import Any, cast

from oah.core.model.runs.run import BY_HAND, Run, RunKind
from oah.core.model.sessions.session import Session
from oah.core.model.sessions.user_configuration import OwnPermissions
from oah.core.options import OWN_PERMISSIONS, SessionOptions
from oah.core.policy.runs.auto_answer import Action, AnswerRules
from oah.errors import InvalidRequest

STORED_LEVEL = "ask"
"""The permission level stored for a session with `--permissions own`. It applies whenever the user's settings do not.
"""


def is_chosen(options: Mapping[str, Any]) -> bool:
    """Return whether a session's options select `--permissions own`.

    The stored level must match too, because releases up to 0.6.0 keep the option when they change the level.
    """
    return bool(options.get(OWN_PERMISSIONS)) and options.get("permissions") == STORED_LEVEL


def plan_change(changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the additional changes that keep `permissions` and `own_permissions` consistent in a session update.

    Setting only `permissions` removes `own_permissions`. Turning `own_permissions` on sets `permissions` to `ask`.
    Raises InvalidRequest if the update turns it on together with another level.
    """
    if not changes.get(OWN_PERMISSIONS):
        return {OWN_PERMISSIONS: None} if changes.keys() & {"permissions", OWN_PERMISSIONS} else {}
    if changes.get("permissions", STORED_LEVEL) != STORED_LEVEL:
        raise InvalidRequest(f"own_permissions needs the permissions '{STORED_LEVEL}'", hint="leave one of them out")
    return {"permissions": STORED_LEVEL, OWN_PERMISSIONS: True}


def remove_choice(options: SessionOptions) -> SessionOptions:
    """Return the options without the choice of `--permissions own`, which a fork must not inherit."""
    return cast(SessionOptions, {name: value for name, value in options.items() if name != OWN_PERMISSIONS})


def is_users_run(own: OwnPermissions, session: Session, run: Run) -> bool:
    """Return whether the user has submitted the run, and nobody has changed the session's level.

    Schedules and other agents have actors of their own. An automatic wake has the actor of one message, but it delivers
    those of every sender.
    """
    is_automatic = run.kind is RunKind.WAKE and BY_HAND not in run.metadata
    return run.actor == own.actor and not is_automatic and is_chosen(session.options)


def find_obstacle(session: Session, rules: AnswerRules, *, runs_as_user: bool) -> str | None:
    """Return why the user's own settings must not approve calls even in the user's own run, or None if they may."""
    if not runs_as_user:
        return "the agent has a clean environment"
    if any(rule.action is Action.DENY for rule in (*rules.workspace, *rules.profile)):
        return "the program would bypass the deny rules"
    return "the run also delivers messages" if session.unsettled else None
