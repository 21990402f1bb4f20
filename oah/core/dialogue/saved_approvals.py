"""Separate the approvals that a program has saved from its other local settings.

A *saved approval* is a rule that a program writes after an answer such as "don't ask again". It then no longer asks
OAH, so the rule would outrank the session's permission level.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from oah.core.dialogue.protocol.fields import Json, get_list, get_object
from oah.core.dialogue.user_configuration import add_beneath
from oah.core.model.sessions.project_config import TrustedConfig

_LEVELS_WITHOUT_APPROVALS = ("read_only", "plan")


def are_suspended(options: Mapping[str, Any]) -> bool:
    """Return whether a session's level must not be widened by saved approvals."""
    return options.get("permissions") in _LEVELS_WITHOUT_APPROVALS


def list_approvals(settings: Json) -> list[str]:
    """Return the allow rules of a JSON settings file."""
    return list(map(str, get_list(settings, "permissions", "allow")))


def remove_approvals(settings: Json) -> dict[str, Any]:
    """Return the content of a JSON settings file without its allow rules."""
    rules = {kind: listed for kind, listed in get_object(settings, "permissions").items() if kind != "allow"}
    return {**settings, "permissions": rules}


def keep_other_settings(files: Iterable[Json]) -> TrustedConfig:
    """Return the entries of local settings files that still apply without their approvals. Earlier files win."""
    merged: dict[str, Any] = {}
    for settings in files:
        merged = add_beneath(merged, settings, "")
    rules = {kind: list(map(str, get_list(merged, "permissions", kind))) for kind in ("deny", "ask")}
    return TrustedConfig(
        settings={name: value for name, value in merged.items() if name not in ("permissions", "$schema")},
        permissions={kind: listed for kind, listed in rules.items() if listed},
    )
