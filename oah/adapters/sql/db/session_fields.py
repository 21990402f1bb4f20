"""Store a session's fields so that the previous release can read them, and read the forms of earlier releases.

A *template* holds the fields for the new sessions of a workspace, a schedule, a watch or a change. A release ignores an
unknown key in a session's options, but refuses one in a template. A template therefore keeps a field that the previous
release lacks inside `metadata`, as `oah.NAME`. The field's `since` in `SESSION_FIELDS` shows whether the previous
release lacks it.

Releases 0.6.0 to 0.8.0 stored the permission level `plan` as `read_only` and a marker. An older release kept the marker
when it changed the level, so the marker counts only beside `read_only`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from oah.core.model.fields import SESSION_FIELDS, list_new_session_fields

_MARK = "oah.plan"


def decode_options(stored: Any) -> Any:
    """Return a session's stored options with the level `plan` restored and the marker removed."""
    if _MARK not in stored:
        return stored
    return _restore_level(_without_mark(stored))


def encode_template(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return a template for storage, with the fields that the previous release would refuse inside `metadata`."""
    new = list_new_session_fields()
    stored = {name: value for name, value in fields.items() if name not in new}
    marks = {f"oah.{name}": fields[name] for name in new if fields.get(name) is not None}
    return {**stored, "metadata": {**(fields.get("metadata") or {}), **marks}} if marks else stored


def decode_template(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stored template as its author wrote it.

    This restores the newer fields and the level `plan` from their keys in `metadata`, and removes those keys.
    """
    fields = dict(stored)
    newer = {f"oah.{name}": name for name, rule in SESSION_FIELDS.items() if rule.since}
    if not isinstance(fields.get("metadata"), dict) or fields["metadata"].keys().isdisjoint((_MARK, *newer)):
        return fields
    marked = dict(fields.pop("metadata"))
    fields |= {name: marked.pop(mark) for mark, name in newer.items() if mark in marked}
    if metadata := _without_mark(marked):
        fields["metadata"] = metadata
    return _restore_level(fields) if _MARK in marked else fields


def _without_mark(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name != _MARK}


def _restore_level(fields: dict[str, Any]) -> dict[str, Any]:
    return {**fields, "permissions": "plan"} if fields.get("permissions") == "read_only" else fields
