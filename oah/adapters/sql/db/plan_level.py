"""Store the permission level `plan` in a form that releases up to 0.5.0 read as `read_only`.

Those releases fail on an unknown level. They ignore an unknown key in a session's options, but refuse one in a
template for new sessions, so a template has its mark in `metadata`. A mark counts only beside `read_only`, because an
earlier release keeps it when it changes the level. For the same reason, a template has its newer fields there.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_MARK = "oah.plan"
FIELDS_SINCE_0_8 = ("messages_from",)
_NEWER_FIELDS = {f"oah.{name}": name for name in ("project_config", *FIELDS_SINCE_0_8)}


def encode_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the stored form of a session's options."""
    if options.get("permissions") != "plan":
        return dict(options)
    return {**options, "permissions": "read_only", _MARK: True}


def decode_options(stored: Any) -> Any:
    """Reverse `encode_options`."""
    if _MARK not in stored:
        return stored
    return _restore_level(_without_mark(stored))


def encode_template(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the stored form of the fields for new sessions in a workspace, a schedule or a watch."""
    stored = {name: value for name, value in fields.items() if name not in _NEWER_FIELDS.values()}
    marks = {mark: fields[name] for mark, name in _NEWER_FIELDS.items() if fields.get(name)}
    if stored.get("permissions") == "plan":
        stored["permissions"] = "read_only"
        marks[_MARK] = True
    return {**stored, "metadata": {**(fields.get("metadata") or {}), **marks}} if marks else stored


def decode_template(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Reverse `encode_template`."""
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
