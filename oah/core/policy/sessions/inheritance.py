"""Decide what a new session takes over from the session that it comes from."""

from __future__ import annotations

from dataclasses import replace
from fnmatch import fnmatchcase
from typing import get_args

from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.sessions.session import EnvValue, Session
from oah.core.options import Permissions
from oah.core.policy.access.admission import Rules
from oah.core.policy.providers.resolution import resolve_provider
from oah.errors import Forbidden

_LEVELS: tuple[Permissions, ...] = get_args(Permissions)
_ARGUMENTS = "OAH_AGENT_ARGS"


def find_level(session: Session, rules: Rules) -> Permissions:
    """Return a session's effective permission level. An agent without levels, such as a shell, never asks."""
    return session.options.get("permissions") or rules.default_permissions.get(session.lane.profile, "all")


def limit_permissions(child: Session, parent: Session, rules: Rules) -> Session:
    """Keep a requested child within its parent's effective level. Raises Forbidden `child_permissions`.

    OAH does not know the level of a parent that has only arguments for its program.
    """
    limit = find_level(parent, rules)
    if limit == "all" or (_ARGUMENTS in parent.env and "permissions" not in parent.options):
        return child
    if child.env.get(_ARGUMENTS) not in (None, parent.env.get(_ARGUMENTS)):
        message = f"{_ARGUMENTS} could give the child more than its parent's permissions '{limit}'"
        raise Forbidden(message, code="child_permissions")
    if _LEVELS.index(find_level(child, rules)) <= _LEVELS.index(limit):
        return child
    if "permissions" in child.options:
        raise Forbidden(f"the parent's session has only the permissions '{limit}'", code="child_permissions")
    level = _choose_level(child.lane.profile, limit, rules)  # Only the operator can allow an agent without levels.
    return child if level is None else replace(child, options={**child.options, "permissions": level})


def _choose_level(agent: str, limit: Permissions, rules: Rules) -> Permissions | None:
    """Return the agent's highest level up to `limit`. A worker checks a profile that only it knows."""
    supported = rules.agent_options.get(agent)
    allowed = reversed(_LEVELS[: _LEVELS.index(limit) + 1])
    return next((each for each in allowed if supported is None or f"permissions={each}" in supported), None)


def inherit_provider(child: Session, parent: Session, rules: Rules) -> Session:
    """Give a child of the same agent its parent's key and endpoint, unless it has a key or another destination."""
    own = rules.providers.get(child.lane.profile)
    if own is None or child.lane.profile != parent.lane.profile:
        return child
    provider = resolve_provider(own, parent.env)
    destination = {*provider.destination_names, *own.routing_variables, own.settings_variable} & child.env.keys()
    has_key = not child.env.keys().isdisjoint((*own.keys, *provider.credential_names))
    if has_key or any(child.env[name] != parent.env.get(name) for name in destination):
        return child
    return replace(child, env={**_pick_provider(parent, own), **child.env})


def _pick_provider(session: Session, rules: ProviderRules) -> dict[str, EnvValue]:
    """Return the variables with which a session reaches its provider."""
    provider = resolve_provider(rules, session.env)
    names = (*provider.credential_names, *provider.destination_names, provider.kind.selector, provider.headers)
    patterns = (*names, *provider.kind.variables, *rules.variables)
    return {name: value for name, value in session.env.items() if any(fnmatchcase(name, each) for each in patterns)}
