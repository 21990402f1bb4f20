"""Rules for the sessions that a caller's key names."""

from __future__ import annotations

from oah.core.model.sessions.session import Session
from oah.core.specs.session import SessionSpec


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
    """Compare two values. Defaults may have added entries to a stored mapping."""
    if isinstance(requested, dict) and isinstance(stored, dict):
        return all(_is_met(value, stored.get(name)) for name, value in requested.items())
    return requested is None or requested == stored
