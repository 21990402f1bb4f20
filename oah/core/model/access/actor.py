"""Actors: the names under which sessions, runs, usage and audit records are attributed."""

from __future__ import annotations

from oah.core.model.ids import RunId

CALLER = "me"
"""Stands for the caller's own actor in a filter."""
UNKNOWN = "unknown"
"""Groups the usage that a release before 0.5.0 has submitted or recorded."""
MESSAGES = "messages"
"""The actor of a run that OAH starts in order to deliver messages."""
_RUN_PREFIX = "run:"


def of_person(name: str) -> str:
    """Return the actor of a person who has signed in."""
    return f"person:{name}"


def of_run(run_id: RunId) -> str:
    """Return the actor of a run's agent."""
    return _RUN_PREFIX + run_id


def find_run(actor: str | None) -> RunId | None:
    """Return the run that an actor stands for, if any."""
    if actor is None or not actor.startswith(_RUN_PREFIX):
        return None
    return RunId(actor.removeprefix(_RUN_PREFIX))
