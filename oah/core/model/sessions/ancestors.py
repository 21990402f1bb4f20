"""The ancestors of a child session that has a `cwd`. Their directories limit where that child may work."""

from collections.abc import Mapping
from typing import Any, TypedDict

from oah.core.model.sessions.session import Session
from oah.core.options import ANCESTORS


class Ancestor(TypedDict):
    """A session from which a child descends, and that session's own `cwd`."""

    id: str
    cwd: str | None


def read_ancestors(options: Mapping[str, Any]) -> list[Ancestor]:
    """Return a session's ancestors, starting with its parent. The list is empty if an ordinary key chose the `cwd`."""
    return list(options.get(ANCESTORS, ()))


def list_ancestors_of_child(parent: Session) -> list[Ancestor]:
    """Return the ancestors of a new child of `parent`."""
    return [{"id": parent.id, "cwd": parent.cwd}, *read_ancestors(parent.options)]
