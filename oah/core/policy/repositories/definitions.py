"""Combine a stored repository with a session's own fields.

A session's `repository` option holds the combined fields, and in `overrides` the names of those that it set itself.
"""

from collections.abc import Mapping
from typing import Any, cast

from oah.core.model.repositories.repository import SESSION_PLACEHOLDER, decode_repository
from oah.core.model.sessions.session import Session
from oah.core.options import AUTOMATIC_REVIEW, CHANGE, NEEDS_RELEASE, RepositoryOptions, SessionOptions

_STARTING_POINT = ("ref", "base", "branch", "pull_request", "directory", "pool")
"""These fields say where a session works. They never change, because its commits and conversation depend on them."""
_OVERRIDABLE_IN_0_3 = ("setup", "check", "fix_turns", "timeout_seconds")


def combine(definition: Mapping[str, Any], requested: Mapping[str, Any]) -> RepositoryOptions:
    """Return the `repository` option for a new session.

    `definition` has the stored repository's fields. It is empty if the request names a URL instead.
    """
    fields = {**definition, **requested}
    fields.pop("env", None)  # They become the session's own variables.
    if "pull_request" in requested:  # The pull request decides these.
        fields = {name: value for name, value in fields.items() if name not in ("ref", "base", "branch")}
    overrides = {"overrides": sorted(requested.keys() - {"name"})} if definition else {}
    return cast(RepositoryOptions, fields | overrides)


def follow(
    option: Mapping[str, Any], definition: Mapping[str, Any], previous: Mapping[str, Any] | None = None
) -> dict[str, Any]:
    """Return a session's `repository` option, updated to the stored repository's current definition.

    The session keeps its starting point and the fields that it overrides. Release 0.3.0 did not record overrides. For
    its sessions, a field counts as one if it differs from `previous`, the definition that is being replaced.
    """
    fields, baseline = decode_repository(option), previous or definition
    differing = [name for name in _OVERRIDABLE_IN_0_3 if name in fields and fields[name] != baseline.get(name)]
    overrides = option.get("overrides", differing)
    current = {name: value for name, value in definition.items() if name not in (*_STARTING_POINT, "env")}
    own = {name: fields[name] for name in (*_STARTING_POINT, *overrides) if name in fields}
    return current | own | {"overrides": overrides}


def for_fork(source: Session) -> SessionOptions:
    """Return the options of a fork, which never pushes to the branch or the pull request of its source.

    The fork's pushes never wait for a writer's release, because it has no issue on which to give one, and only an API
    key can create it. The fork also does not belong to its source's change.
    """
    option, checkout = source.options.get("repository"), source.checkout
    if not isinstance(option, dict):
        return source.options
    fields: dict[str, Any] = dict(option)
    if fields.pop("pull_request", None) and checkout is not None and checkout.branch:
        fields |= {"branch": checkout.branch, "base": checkout.base_branch}
    if "branch" in fields and SESSION_PLACEHOLDER not in fields["branch"]:
        fields["branch"] += f"-{SESSION_PLACEHOLDER}"
    internal = (NEEDS_RELEASE, AUTOMATIC_REVIEW, CHANGE)
    options = {name: value for name, value in source.options.items() if name not in internal}
    return cast(SessionOptions, {**options, "repository": fields})
