"""Actors: the names under which sessions, runs, usage and audit records are attributed."""

import re
from typing import NamedTuple

from oah.core.model.ids import RunId
from oah.errors import InvalidRequest

CALLER = "me"
"""Stands for the caller's own actor in a filter."""
UNKNOWN = "unknown"
"""Groups the usage that a release before 0.5.0 has submitted or recorded."""
MESSAGES = "messages"
"""The actor of a wake whose message has no known sender."""
FOR_HEADER = "OAH-For"
"""The request header in which an API key names the person for whom it acts."""
_RUN_PREFIX = "run:"
_SCHEDULE_PREFIX = "schedule:"
_NAME = re.compile(r"[A-Za-z0-9._@+'|:/\\=#~-]{1,254}")
_KINDS = ("key:", "person:", "run:", "schedule:", "watch:")
"""The starts of actors. A name has none of them, so that a filter is never ambiguous."""


def of_person(name: str) -> str:
    """Return the actor of a person who has signed in."""
    return f"person:{name}"


def of_named_person(key_actor: str, name: str) -> str:
    """Return the actor of a person whom an API key has named. Raises InvalidRequest."""
    if not _NAME.fullmatch(name) or name.startswith(_KINDS):
        raise InvalidRequest(
            f"invalid name in {FOR_HEADER}: {name[:80]!a}",
            hint="use up to 254 ASCII letters, digits and . _ @ + ' - | : / \\ = # ~, "
            "such as an email address or a user's ID, without a prefix such as person:",
        )
    return f"{key_actor}:{_fold(name)}"


def _fold(name: str) -> str:
    return name.lower() if "@" in name else name


def normalize_name(name: str) -> str:
    """Lowercase the ASCII letters of an address. Other letters stay, because some would become ASCII ones."""
    if "@" not in name or name.startswith("id:"):
        return name
    return "".join(each.lower() if each.isascii() else each for each in name)


def split_key_actor(actor: str) -> tuple[str, str | None]:
    """Return an actor without the person whom its key has named, and that person's name."""
    kind, _, rest = actor.partition(":")
    key_id, _, name = rest.partition(":")
    return (f"key:{key_id}", name) if kind == "key" and name else (actor, None)


def is_person(actor: str) -> bool:
    """Return whether an actor is somebody who has signed in, a forge's user, or a person whom a key has named."""
    return actor.startswith(of_person("")) or (actor.startswith(("key:", "watch:")) and actor.count(":") > 1)


def of_schedule(name: str) -> str:
    """Return the actor of the runs that a schedule submits by itself."""
    return _SCHEDULE_PREFIX + name


def is_schedule(actor: str | None) -> bool:
    """Return whether an actor is a schedule."""
    return actor is not None and actor.startswith(_SCHEDULE_PREFIX)


def of_run(run_id: RunId) -> str:
    """Return the actor of a run's agent."""
    return _RUN_PREFIX + run_id


def find_run(actor: str | None) -> RunId | None:
    """Return the run that an actor stands for, if any."""
    if actor is None or not actor.startswith(_RUN_PREFIX):
        return None
    return RunId(actor.removeprefix(_RUN_PREFIX))


def identify_person(actor: str) -> str:
    """Return a value that is equal for all actors of one person. A name is the same person under every key."""
    name = split_key_actor(actor)[1]
    return actor if name is None else f"key:*:{name}"


class Selection(NamedTuple):
    """The actors that a filter selects.

    Attributes:
        exact: These actors.
        key: Also each person whom this key has named.
        name: Also the person of this name, whichever key has named them.
    """

    exact: tuple[str, ...]
    key: str | None = None
    name: str | None = None

    def includes(self, actor: str) -> bool:
        """Return whether the filter selects an actor."""
        key, name = split_key_actor(actor)
        return actor in self.exact or (name is not None and (key == self.key or name == self.name))


def parse_filter(text: str) -> Selection:
    """Read an actor filter, which is an actor or a person's name alone. An address matches in any case."""
    key, name = split_key_actor(text)
    if name is not None:
        return Selection((f"{key}:{_fold(name)}",))
    if text.startswith("key:"):
        return Selection((text,), key=text)
    if text.startswith(of_person("")):
        return Selection((of_person(normalize_name(text.removeprefix(of_person("")))),))
    if text.startswith(_KINDS):
        return Selection((text,))
    return Selection((text, of_person(normalize_name(text))), name=_fold(text))
