"""Store newer session options in a form that older releases can still read.

Releases up to 0.5.0 fail on the permission level `plan`. It is therefore stored as `read_only` plus a marker key. An
older release keeps the marker when it changes the level, so the marker counts only beside `read_only`.

A *template* holds the fields for the new sessions of a workspace, a schedule or a watch. Older releases ignore an
unknown key in a session's options, but refuse one in a template. A template therefore stores the marker and its
newer fields inside `metadata`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_MARK = "oah.plan"
FIELDS_SINCE_0_8 = ("delegate_to", "messages_from")
_NEWER_FIELDS = {f"oah.{name}": name for name in ("project_config", *FIELDS_SINCE_0_8)}


def encode_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a session's options for storage, with `plan` replaced by `read_only` and the marker."""
    if options.get("permissions") != "plan":
        return dict(options)
    return {**options, "permissions": "read_only", _MARK: True}


def decode_options(stored: Any) -> Any:
    """Return a session's stored options with the level `plan` restored and the marker removed."""
    if _MARK not in stored:
        return stored
    return _restore_level(_without_mark(stored))


def encode_template(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return a template for storage, with its newer fields and the marker for `plan` inside `metadata`."""
    stored = {name: value for name, value in fields.items() if name not in _NEWER_FIELDS.values()}
    marks = {mark: fields[name] for mark, name in _NEWER_FIELDS.items() if fields.get(name)}
    if stored.get("permissions") == "plan":
        stored["permissions"] = "read_only"
        marks[_MARK] = True
    return {**stored, "metadata": {**(fields.get("metadata") or {}), **marks}} if marks else stored


def decode_template(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stored template as its author wrote it.

    This restores the newer fields and the level `plan` from their keys in `metadata`, and removes those keys.
    """
    fields = dict(stored)
    if not isinstance(fields.get("metadata"), dict) or fields["metadata"].keys().isdisjoint((_MARK, *_NEWER_FIELDS)):
        return fields
    marked = dict(fields.pop("metadata"))
    fields |= {name: marked.pop(mark) for mark, name in _NEWER_FIELDS.items() if mark in marked}
    if metadata := _without_mark(marked):
        fields["metadata"] = metadata
    return _restore_level(fields) if _MARK in marked else fields


def _without_mark(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name != _MARK}


def _restore_level(fields: dict[str, Any]) -> dict[str, Any]:
    return {**fields, "permissions": "plan"} if fields.get("permissions") == "read_only" else fields
