"""Rules for the sessions that a caller's key names."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Literal, get_args

from oah.core.model.fields import SETTINGS
from oah.core.model.runs.run import RunError
from oah.core.model.sessions.session import Description, Session
from oah.core.model.stored import pick
from oah.core.options import Permissions
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.isolation import hosts
from oah.core.policy.sessions.defaults import is_for_other_agent
from oah.core.policy.sessions.settings import apply_columns, describe_for_audit, find_level, read_settings
from oah.core.specs.session import SessionSpec
from oah.errors import Conflict

_LEVELS = get_args(Permissions)
GAINED_RIGHTS = "the requeued run may have more rights than it had"
_REJECTIONS = ("provider_error", "provider_context_too_long")
"""The errors that a prompt in the conversation can cause again in each later run."""


def explain_unapplied_fields(spec: SessionSpec, session: Session) -> str | None:
    """Return the warning for a request whose fields differ from those of the key's open session."""
    names = list_unapplied_fields(spec, session)
    if not names:
        return None
    remedy = "submit with `update`" if set(names) <= set(SETTINGS) else "close that session"
    return f"the key's open session keeps its own {', '.join(names)}; {remedy} to change this"


def require_same_fixed_fields(spec: SessionSpec, session: Session) -> None:
    """Raise Conflict `session_field_fixed` if an update asks for a field that an open session cannot change."""
    if names := [name for name in list_unapplied_fields(spec, session) if name not in SETTINGS]:
        raise Conflict(
            f"the key's open session {session.id} cannot change its {', '.join(names)}",
            code="session_field_fixed",
            hint="close that session to start a new conversation, or request the value that it has",
        )


def find_descriptive_changes(spec: SessionSpec, session: Session, previous: Description | None) -> dict[str, object]:
    """Return the changes for the title and the labels of an update that differ from the `previous` requests' values.

    A repeated value therefore keeps a person's edit. If the previous values are unknown, only missing ones are set.
    """
    previous = previous or Description(session.title and spec.title, {**pick(spec.labels, session.labels)})
    title = spec.title if spec.title and spec.title != previous.title else session.title
    labels = {name: value for name, value in spec.labels.items() if value != previous.labels.get(name)}
    wanted = {"title": title, "labels": {**session.labels, **labels}}
    return {name: value for name, value in wanted.items() if value != getattr(session, name)}


def merge_description(spec: SessionSpec, previous: Description | None) -> Description:
    """Return the latest title and labels that this update or an earlier request has named."""
    previous = previous or Description(None, {})
    return Description(spec.title or previous.title, {**previous.labels, **spec.labels})


def explain_gained_rights(changes: Sequence[Mapping[str, Any]], session: Session) -> str | None:
    """Return the warning for a requeued run, given the audited changes since its start and its present settings.

    The audit log has no values of variables and servers. They count if they were changed at all and are still others.
    """
    earliest = {name: each[name] for each in reversed(changes) for name in EXCESS_RIGHTS if name in each}
    present = read_settings(session)
    names = [
        name
        for name, change in sorted(earliest.items())
        if isinstance(change, dict) and _may_have_gained(name, change, describe_for_audit(name, present[name]))
    ]
    if not names:
        return None
    return (
        f"{GAINED_RIGHTS}, because a release before 0.10.0 did not keep its {', '.join(names)}; "
        "cancel it and submit it again with its own settings"
    )


def _may_have_gained(name: str, change: Mapping[str, Any], present: Any) -> bool:
    had = change.get("from")
    if name == "permissions" and had in (None, *_LEVELS) and had != present:  # An agent's default is `ask` or `edit`.
        return _LEVELS.index(present or "edit") > _LEVELS.index(had or "ask")
    if name in ("env", "mcp_servers"):
        return bool(present) and (had == change.get("to") or not set(present) <= set(had or ()))
    return had is not None and had != present


def choose_level(
    spec: SessionSpec, session: Session, defaults: Mapping[str, Any], rules: AdmissionRules
) -> Permissions | None:
    """Return the permission level that an update requests, or None for the default.

    Once the workspace's default agent is another one, the defaults no longer supply the session's level. The agent's
    own default must not raise that level. A request without an agent also gets the workspace's level if that is lower.
    """
    agent = session.lane.profile
    if spec.permissions is not None or not is_for_other_agent(defaults, agent):
        return spec.permissions
    levels = [session.options.get("permissions")]
    if spec.agent is None and f"permissions={defaults.get('permissions')}" in rules.agent_options.get(agent, ()):
        levels.append(defaults["permissions"])
    builtin = _LEVELS.index(rules.default_permissions.get(agent, "all"))
    return min((each for each in levels if each and _LEVELS.index(each) < builtin), key=_LEVELS.index, default=None)


def limit_default_level(spec: SessionSpec, settings: Session, session: Session, rules: AdmissionRules) -> Session:
    """Return a schedule's `settings`, with the session's level if the schedule names none and the default is higher."""
    own = find_level(session, rules)
    if spec.permissions is not None or _LEVELS.index(find_level(settings, rules)) <= _LEVELS.index(own):
        return settings
    return apply_columns(settings, {"options": {"permissions": own}})


def explain_excess_rights(spec: SessionSpec, session: Session, rules: AdmissionRules) -> str | None:
    """Return the warning for a run whose session allows more than its request has asked for."""
    names = [name for name, exceeds in EXCESS_RIGHTS.items() if exceeds(spec, session, rules)]
    if not names:
        return None
    return (
        f"the run had more rights than its request asked for, because the key's open session kept its own "
        f"{', '.join(names)}; submit with `update` to apply the request's settings"
    )


def _has_higher_level(spec: SessionSpec, session: Session, rules: AdmissionRules) -> bool:
    return spec.permissions is not None and _LEVELS.index(find_level(session, rules)) > _LEVELS.index(spec.permissions)


def _reaches_more_hosts(spec: SessionSpec, session: Session, _: AdmissionRules) -> bool:
    own = session.options.get("allowed_hosts")
    if spec.allowed_hosts is None:
        return False
    requested = hosts.expand(spec.allowed_hosts)
    return own is None or not all(hosts.allows(requested, *each) for each in hosts.expand(own))


def _has_higher_limit(
    name: Literal["max_memory_bytes", "max_processes"], spec: SessionSpec, session: Session, _: AdmissionRules
) -> bool:
    requested = spec.options.get(name)
    return requested is not None and session.options.get(name, math.inf) > requested


def _has_more_servers(spec: SessionSpec, session: Session, _: AdmissionRules) -> bool:
    own = session.options.get("mcp_servers", {})
    return "mcp_servers" in spec.model_fields_set and not own.keys() <= spec.mcp_servers.keys()


def _has_other_secret(spec: SessionSpec, session: Session, _: AdmissionRules) -> bool:
    """Return whether the session has a secret in a variable for which the request asks for another value.

    Variables that the request omits do not count, because they may come from the workspace's defaults.
    """
    requested = spec.environment
    return any(not isinstance(own, str) and own != requested.get(name, own) for name, own in session.env.items())


def _loads_checkout(spec: SessionSpec, session: Session, _: AdmissionRules) -> bool:
    own = session.options.get("project_config", "checkout")
    return spec.project_config not in (None, "checkout") and own not in (spec.project_config, "none")


def _accepts_more_senders(spec: SessionSpec, session: Session, _: AdmissionRules) -> bool:
    return spec.messages_from == "related" and session.options.get("messages_from") != "related"


EXCESS_RIGHTS: Mapping[str, Callable[[SessionSpec, Session, AdmissionRules], bool]] = {
    "permissions": _has_higher_level,
    "allowed_hosts": _reaches_more_hosts,
    "env": _has_other_secret,
    "mcp_servers": _has_more_servers,
    "project_config": _loads_checkout,
    "max_memory_bytes": partial(_has_higher_limit, "max_memory_bytes"),
    "max_processes": partial(_has_higher_limit, "max_processes"),
    "messages_from": _accepts_more_senders,
}
"""For each setting that grants access, whether a session has more of it than a request has asked for."""


def advise_rewind(error: RunError, session: Session) -> RunError:
    """Add advice on rewinding to the error of a prompt that the provider has rejected.

    Only a session with a key and without its own `cwd` can be rewound. Other errors are returned unchanged.
    """
    if error.code not in _REJECTIONS or session.key is None or session.cwd is not None:
        return error
    advice = (
        "if the provider rejects this prompt, later runs fail too until you drop it with "
        f'`oah session fork {session.id} --rewind` or `fork_session("{session.id}", rewind=True)`'
    )
    return replace(error, message=f"{error.message.rstrip('.')}; {advice}")


def list_unapplied_fields(spec: SessionSpec, session: Session) -> list[str]:
    """Return the requested settings that an existing session lacks. Its title, labels and metadata may differ."""
    requested = {"agent": spec.agent, "pool": spec.pool, "cwd": spec.cwd, "env": spec.environment, **spec.options}
    stored = {"agent": session.lane.profile, "pool": session.lane.pool, "cwd": session.cwd, "env": session.env}
    stored_options = dict(session.options)
    if spec.repository is not None:  # Its other fields are stored in another form.
        requested["repository"] = {"name": spec.repository.name, "url": spec.repository.url}
    if spec.worktree is not None:
        requested["worktree"] = spec.worktree.model_dump()
        stored_options["worktree"] = session.worktree and session.worktree.to_dict()
    return sorted(name for name, value in requested.items() if not _is_met(value, (stored | stored_options).get(name)))


def _is_met(requested: object, stored: object) -> bool:
    """Return whether a stored value satisfies a requested one. None requests nothing.

    A stored mapping may have further entries, which the workspace's defaults have added.
    """
    if isinstance(requested, dict) and isinstance(stored, dict):
        return all(_is_met(value, stored.get(name)) for name, value in requested.items())
    return requested is None or requested == stored
