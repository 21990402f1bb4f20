"""Read, compare and change the *settings* of a session, which are the fields that can change between runs."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, cast

from oah.core.model.fields import SETTING_OPTIONS
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session, guarded_secret_names
from oah.core.options import APPROVALS_WITHDRAWN, OWN_PERMISSIONS, PENDING_SETTINGS, Permissions, SessionOptions
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.sessions import own_permissions

_APPLIED = "kept_for_rollback"
"""Marks a stored request that has already been applied. Releases 0.10.0 and 0.11.0 wrote it."""


def read_settings(session: Session) -> dict[str, Any]:
    """Return all settings of a session. An option that is not set is None."""
    return {name: session.options.get(name) for name in SETTING_OPTIONS} | {"env": dict(session.env)}


def find_level(session: Session, rules: AdmissionRules) -> Permissions:
    """Return a session's effective permission level. An agent without levels, such as a shell, never asks."""
    return session.options.get("permissions") or rules.default_permissions.get(session.lane.profile, "all")


def find_changes(session: Session, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of `settings` that differ from the session's own."""
    own = read_settings(session)
    return {name: value for name, value in settings.items() if value != own[name]}


def to_columns(changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the changed settings as `SessionStore.update_session` takes them. Raises InvalidRequest."""
    options = {name: changes[name] for name in (*SETTING_OPTIONS, APPROVALS_WITHDRAWN) if name in changes}
    options |= own_permissions.plan_change(changes)
    columns: dict[str, Any] = {"options": options} if options else {}
    if "env" in changes:
        columns["env"] = changes["env"] or {}
    return columns


def apply_columns(session: Session, columns: Mapping[str, Any]) -> Session:
    """Return the session as it would be after an update with the result of `to_columns`."""
    merged = {**session.options, **columns.get("options", {})}
    options = {name: value for name, value in merged.items() if value is not None}
    updated = replace(session, env=columns.get("env", session.env), options=cast(SessionOptions, options))
    return updated if updated.env == session.env else replace(updated, former_secrets=guarded_secret_names(session))


def apply_run_settings(session: Session, run: Run, copy: Mapping[str, Any] | None) -> Session:
    """Return a session with the settings of one of its runs. `copy` is the run's own copy of them, if it has one."""
    request = read_request(run.options)
    return apply_columns(apply_columns(session, copy or {}), request or {})


def read_request(run_options: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Return the settings that a run's request has named, until its first start applies them."""
    request: Mapping[str, Any] | None = run_options.get(PENDING_SETTINGS)
    return None if request is None or _APPLIED in request else request


def copy_settings(session: Session) -> dict[str, Any]:
    """Return the columns with which `apply_columns` gives any later state of the session these settings again."""
    options = {name: session.options.get(name) for name in (*SETTING_OPTIONS, OWN_PERMISSIONS)}
    return {"options": options, "env": dict(session.env)}


def merge_columns(earlier: Mapping[str, Any], later: Mapping[str, Any]) -> dict[str, Any]:
    """Return the columns that have the effect of both updates."""
    return {**earlier, **later, "options": {**earlier.get("options", {}), **later.get("options", {})}}


def list_changed_settings(before: Session, after: Session) -> list[str]:
    """Return the names of the settings that differ between two states of a session."""
    old, new = ({**each.options, "env": each.env} for each in (before, after))
    return [name for name in old | new if old.get(name) != new.get(name)]


def may_have_other_settings(run: Run, session: Session) -> bool:
    """Return whether a starting run's settings may differ from those in its session's row.

    A run at the front of the queue may have overtaken a request, and only a session with a key gets requests.
    """
    has_overtaken = run.position <= 0 and session.key is not None and session.queued_count > 0
    return run.settings_version is not None or PENDING_SETTINGS in run.options or has_overtaken


def list_undone_settings(changed: Session, columns: Mapping[str, Any], later: Mapping[str, Any]) -> list[str]:
    """Return the names of the settings that one update has set, and that a later update would change again.

    `columns` is the first update, `changed` is the session after it, and `later` is the second update.
    """
    after = apply_columns(changed, later)
    names = [name for name in columns.get("options", {}) if changed.options.get(name) != after.options.get(name)]
    return [*names, "env"] if "env" in columns and dict(changed.env) != dict(after.env) else names


def describe_for_audit(name: str, value: Any) -> Any:
    """Return a setting's value without the parts that may be secret or long."""
    if value is None:
        return None
    if name in ("env", "mcp_servers"):
        return sorted(value)
    return f"{len(value)} characters" if name == "instructions" else value
