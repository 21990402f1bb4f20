"""Decide for each run whether the user's own settings may approve its calls."""

from __future__ import annotations

from oah.core.model.run import Run
from oah.core.model.session import Session
from oah.core.model.user_configuration import OwnPermissions
from oah.core.policy.runs.auto_answer import Action, Rules

STORED_LEVEL = "ask"
"""The session's level, which applies whenever the user's settings do not."""


def is_users_run(own: OwnPermissions, session: Session, run: Run) -> bool:
    """Return whether the user has submitted the run, and nobody has changed the session's level.

    Schedules, messages and other agents have actors of their own.
    """
    return run.actor == own.actor and session.options.get("permissions") == STORED_LEVEL


def find_obstacle(session: Session, rules: Rules, *, runs_as_user: bool) -> str | None:
    """Return why the settings must not apply even to the user's own run."""
    if not runs_as_user:
        return "the agent has a clean environment"
    if any(rule.action is Action.DENY for rule in (*rules.workspace, *rules.profile)):
        return "the program would bypass the deny rules"
    return "the run also delivers messages" if session.unsettled else None
