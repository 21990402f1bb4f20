"""Actors: the names under which sessions, runs, usage and audit records are attributed."""

from __future__ import annotations

import re

from oah.core.model.ids import RunId
from oah.errors import InvalidRequest

CALLER = "me"
"""Stands for the caller's own actor in a filter."""
UNKNOWN = "unknown"
"""Groups the usage that a release before 0.5.0 has submitted or recorded."""
MESSAGES = "messages"
"""The actor of a run that OAH starts in order to deliver messages."""
FOR_HEADER = "OAH-For"
"""The request header in which an API key names the person for whom it acts."""
_RUN_PREFIX = "run:"
_NAME = re.compile(r"[A-Za-z0-9._@+'-]{1,254}")


def of_person(name: str) -> str:
    """Return the actor of a person who has signed in."""
    return f"person:{name}"


def of_named_person(key_actor: str, name: str) -> str:
    """Return the actor of a person whom an API key has named. Raises InvalidRequest."""
    if not _NAME.fullmatch(name):
        raise InvalidRequest(
            f"invalid name in {FOR_HEADER}: {name[:80]!a}",
            hint="use up to 254 ASCII letters, digits and . _ @ + ' -, such as an email address or a user's ID",
        )
    return f"{key_actor}:{name.lower() if '@' in name else name}"


def split_key_actor(actor: str) -> tuple[str, str | None]:
    """Return an actor without the person whom its key has named, and that person's name."""
    kind, _, rest = actor.partition(":")
    key_id, _, name = rest.partition(":")
    return (f"key:{key_id}", name) if kind == "key" and name else (actor, None)


def is_person(actor: str) -> bool:
    """Return whether an actor is somebody who has signed in, a forge's user, or a person whom a key has named."""
    return actor.startswith(of_person("")) or (actor.startswith(("key:", "watch:")) and actor.count(":") > 1)


def of_run(run_id: RunId) -> str:
    """Return the actor of a run's agent."""
    return _RUN_PREFIX + run_id


def find_run(actor: str | None) -> RunId | None:
    """Return the run that an actor stands for, if any."""
    if actor is None or not actor.startswith(_RUN_PREFIX):
        return None
    return RunId(actor.removeprefix(_RUN_PREFIX))
