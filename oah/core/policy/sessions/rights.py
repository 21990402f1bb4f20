"""Compare the rights of sessions, and keep a derived session within those of its source.

A *restriction* is a setting that limits what an agent may do. Each has one function here, which returns a session's own
value narrowed to that of another session, its *limit*. A test fails for a setting that is not classified.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Literal, get_args

from oah.core.model.sessions.session import EnvValue, Session, secret_names
from oah.core.options import Permissions
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.isolation import hosts
from oah.core.policy.sessions.settings import apply_columns, find_changes, find_level, to_columns
from oah.core.specs.session import SessionSpec

_LEVELS: tuple[Permissions, ...] = get_args(Permissions)
_SOURCES = ("none", "trusted_branch", "checkout")
_SENDERS = ("related", None, "workspace")


def derive_settings(requested: Session, limit: Session, rules: AdmissionRules) -> Session:
    """Return `requested` without any right that `limit` lacks."""
    changes = _narrow(requested, limit, rules)
    return apply_columns(requested, to_columns(changes)) if changes else requested


def list_excess_rights(session: Session, limit: Session, rules: AdmissionRules) -> list[str]:
    """Return the names of the restrictions in which a session has more rights than `limit`."""
    return list(_narrow(session, limit, rules))


def apply_named_restrictions(session: Session, spec: SessionSpec) -> Session:
    """Return a session with the restrictions that a request names, whether they are wider or narrower than its own.

    The variables that the request omits stay, because they may come from the workspace's defaults.
    """
    named: dict[str, Any] = {name: value for name, value in spec.options.items() if name in RESTRICTIONS}
    if "mcp_servers" in spec.model_fields_set:
        named.setdefault("mcp_servers", None)
    return apply_columns(session, {"options": named, "env": {**session.env, **spec.environment}})


def find_supported_level(agent: str, limit: Permissions, rules: AdmissionRules) -> Permissions | None:
    """Return the highest permission level up to `limit` that the agent supports, or None if there is none.

    If this process does not know the agent's profile, `limit` is returned and the worker checks it.
    """
    supported = rules.agent_options.get(agent)
    allowed = reversed(_LEVELS[: _LEVELS.index(limit) + 1])
    return next((each for each in allowed if supported is None or f"permissions={each}" in supported), None)


def _narrow(own: Session, limit: Session, rules: AdmissionRules) -> dict[str, Any]:
    return find_changes(own, {name: narrow(own, limit, rules) for name, narrow in RESTRICTIONS.items()})


def _narrow_level(own: Session, limit: Session, rules: AdmissionRules) -> Permissions | None:
    """An agent that cannot be limited gets the level anyway, so that the worker refuses its run."""
    level = find_level(limit, rules)
    if _LEVELS.index(find_level(own, rules)) <= _LEVELS.index(level):
        return own.options.get("permissions")
    return find_supported_level(own.lane.profile, level, rules) or level


def _narrow_secrets(own: Session, limit: Session, _: AdmissionRules) -> dict[str, EnvValue]:
    """A variable whose secret the limit lacks gets the limit's secret for it, such as a new key, or is removed."""
    allowed = secret_names(limit)
    kept = {name: value for name, value in own.env.items() if isinstance(value, str) or value["secret"] in allowed}
    return {name: value for name, value in limit.env.items() if name in own.env and not isinstance(value, str)} | kept


def _narrow_servers(own: Session, limit: Session, _: AdmissionRules) -> object:
    """A server's definition counts too, because it holds the credentials."""
    if not (servers := own.options.get("mcp_servers")):
        return servers
    return {name: each for name, each in limit.options.get("mcp_servers", {}).items() if name in servers} or None


def _narrow_hosts(own: Session, limit: Session, _: AdmissionRules) -> hosts.Hosts:
    listed, allowed = own.options.get("allowed_hosts"), limit.options.get("allowed_hosts")
    if listed is None or allowed is None:
        return allowed if listed is None else listed
    if _covers(allowed, listed):
        return listed
    return allowed if _covers(listed, allowed) else hosts.intersect(listed, allowed)


def _covers(wider: Sequence[str], narrower: Sequence[str]) -> bool:
    endpoints = hosts.expand(wider)
    return all(hosts.allows(endpoints, *each) for each in hosts.expand(narrower))


def _narrow_source(own: Session, limit: Session, _: AdmissionRules) -> str | None:
    source = limit.options.get("project_config", "checkout")
    if _SOURCES.index(own.options.get("project_config", "checkout")) <= _SOURCES.index(source):
        return own.options.get("project_config")
    has_trusted_branch = own.repository is not None and own.repository.name is not None
    return source if has_trusted_branch else "none"


def _narrow_number(
    name: Literal["max_memory_bytes", "max_processes"], own: Session, limit: Session, _: AdmissionRules
) -> int | None:
    return min((each.options[name] for each in (own, limit) if name in each.options), default=None)


def _narrow_senders(own: Session, limit: Session, _: AdmissionRules) -> str | None:
    return min((each.options.get("messages_from") for each in (own, limit)), key=_SENDERS.index)


RESTRICTIONS: Mapping[str, Callable[[Session, Session, AdmissionRules], object]] = {
    "permissions": _narrow_level,
    "allowed_hosts": _narrow_hosts,
    "env": _narrow_secrets,
    "mcp_servers": _narrow_servers,
    "project_config": _narrow_source,
    "max_memory_bytes": partial(_narrow_number, "max_memory_bytes"),
    "max_processes": partial(_narrow_number, "max_processes"),
    "messages_from": _narrow_senders,
}
