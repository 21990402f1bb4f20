"""Rules for the sessions that a caller's key names."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, get_args

from oah.core.model.fields import SETTINGS
from oah.core.model.runs.run import RunError
from oah.core.model.sessions.session import Description, EnvValue, Session
from oah.core.model.stored import pick
from oah.core.options import Permissions
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.sessions.defaults import is_for_other_agent
from oah.core.policy.sessions.rights import RESTRICTIONS, apply_named_restrictions, derive_settings, list_excess_rights
from oah.core.policy.sessions.settings import apply_columns, describe_for_audit, read_settings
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
    earliest = {name: each[name] for each in reversed(changes) for name in RESTRICTIONS if name in each}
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


def keep_omitted_restrictions(
    spec: SessionSpec, settings: Session, session: Session, rules: AdmissionRules, *, provider: Mapping[str, EnvValue]
) -> Session:
    """Return a schedule's `settings`, within each restriction of its session that the schedule does not name.

    The session's instructions stay in the same way. The run keeps the variables in `provider`, because its model's key
    may come from the workspace's defaults.
    """
    limit = apply_columns(session, {"env": {**session.env, **provider}})
    derived = derive_settings(settings, apply_named_restrictions(limit, spec), rules)
    if spec.instructions is not None or "instructions" not in session.options:
        return derived
    return apply_columns(derived, {"options": {"instructions": session.options["instructions"]}})


def find_missing_restriction(spec: SessionSpec, rules: AdmissionRules, session: Session) -> Conflict | None:
    """Return the refusal of a request without `update` if it names a restriction that the session lacks."""
    if not (names := list_excess_rights(session, apply_named_restrictions(session, spec), rules)):
        return None
    return Conflict(
        f"the key's open session {session.id} allows more than the request's {', '.join(names)}",
        code="session_rights_exceeded",
        hint="submit with `update` to apply the request's settings, or omit them to use the session's",
    )


def names_restriction(spec: SessionSpec) -> bool:
    """Return whether `find_missing_restriction` can refuse a request."""
    return not spec.model_fields_set.isdisjoint(RESTRICTIONS)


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
