"""A lead and its children. A lead is a session with `delegate_to`, or an API key's actor that uses the same tools."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Any, TypedDict, cast

from oah.core.model.ids import SessionId
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.core.options import DELEGATED

SERVER_NAME = "oah"
"""The name of the tools' MCP server in an agent's program."""
LEAD = "lead"
EVERYONE = "all"
TAG_MARK = "@"
"""Separates a child's name from the tag of the editor's conversation that has started it."""
SYSTEM = "OAH"
"""The sender of results and other notices. A child's name is in lower case, so it cannot be mistaken for this one."""
MAX_MESSAGES = 50
"""This many messages from one agent to another during one run of their lead count as a loop."""


class SharedFiles(TypedDict):
    """A lead's files at one time: a git tree, the blob with its objects, and the lead's subdirectory in it."""

    tree: str
    blob: str
    directory: str


class Delegated(TypedDict):
    """The option of a session's child. `files` is None if the lead does not work in a git repository."""

    lead: SessionId
    name: str
    files: SharedFiles | None


class Merge(TypedDict):
    """The paths of an applied change. `is_repeat` means that the files had the change already."""

    merged: list[str]
    conflicts: list[str]
    withheld: list[str]
    is_repeat: bool


class ChildState(StrEnum):
    """What a child is doing."""

    WORKING = "working"
    """It has a run or a message to work on."""
    ASKING = "asking"
    """It needs a person's approval or answer."""
    WAITING = "waiting"
    """It waits for a message."""
    IDLE = "idle"

    @property
    def is_busy(self) -> bool:
        """Whether a result can arrive without a person's help."""
        return self in (ChildState.WORKING, ChildState.WAITING)


@dataclass(frozen=True, slots=True, kw_only=True)
class Child:
    """A lead's child. `run` is its active or else latest one. `applied` is the digest of the last applied change."""

    name: str
    session: Session
    state: ChildState
    run: Run | None
    change: DiffSummary | None
    applied: str | None

    @property
    def has_unapplied_change(self) -> bool:
        """Whether the lead lacks some of the child's work. That includes a change that could not be captured."""
        return self.change is not None and (self.change.digest != self.applied or self.change.error is not None)


def read_delegated(session: Session) -> Delegated | None:
    """Return the session's tie to its lead, if it is a child."""
    return cast("dict[str, Any]", session.options).get(DELEGATED)


def find_lead(session: Session) -> SessionId | None:
    """Return a child's lead, a lead's own ID, or None for any other session."""
    if (delegated := read_delegated(session)) is not None:
        return delegated["lead"]
    return session.id if session.options.get("delegate_to") else None


def get_name(session: Session) -> str:
    """Return the name of a lead or a child."""
    delegated = read_delegated(session)
    return LEAD if delegated is None else delegated["name"]
