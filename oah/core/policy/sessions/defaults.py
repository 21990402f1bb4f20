"""Combine a workspace's default session fields with those of a request."""

from collections.abc import Mapping
from typing import Any

from oah.core.options import AGENT_SESSION_OPTIONS

PROBE_LABEL = "oah.probe"
"""Marks a health check's session. It gets no defaults, which could clone a repository and publish to it."""

_DIRECTORY_FIELDS = frozenset({"cwd", "worktree", "repository"})
AGENT_FIELDS = frozenset(AGENT_SESSION_OPTIONS)
_MERGED_FIELDS = frozenset({"env", "labels", "metadata"})


def apply_defaults(requested: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Fill in the fields that the request omits or sets to null.

    If the request sets `cwd`, `worktree` or `repository`, the defaults for all three and for `auto_publish` are
    skipped. If it names another agent than the default one, the default agent's settings, such as its model, are
    skipped.
    """
    fields = {name: value for name, value in requested.items() if value is not None}
    skipped = _DIRECTORY_FIELDS | {"auto_publish"} if _DIRECTORY_FIELDS & fields.keys() else frozenset()
    if is_for_other_agent(defaults, fields.get("agent")):
        skipped |= AGENT_FIELDS
    for name in defaults.keys() - skipped:
        default = defaults[name]
        fields[name] = {**default, **fields.get(name, {})} if name in _MERGED_FIELDS else fields.get(name, default)
    return fields


def is_for_other_agent(defaults: Mapping[str, Any], agent: str | None) -> bool:
    """Return whether the defaults name an agent, and `agent` is a different one."""
    return bool(defaults.get("agent")) and agent not in (None, defaults["agent"])
