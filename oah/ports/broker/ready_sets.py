"""Interface for inspecting and repairing ready sets, the sorted sets of sessions that wait for a worker.

Claims do not use this interface.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Protocol

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import EpochId, SessionId, WorkspaceId
from oah.core.model.runs.run import ReadyClass

ALL_WORKSPACES = WorkspaceId("")
"""Sentinel workspace ID that stands for all workspaces."""


class EntryConsistency(StrEnum):
    """Consistency of a ready-set entry with the session's record."""

    WELL = "well"
    TORN = "torn"
    """The record matches, but another index lacks the entry. The session is either never claimed or never counted."""
    STRAY = "stray"
    """The session is unknown, or its record places it elsewhere."""


@dataclass(frozen=True, slots=True, order=True)
class ReadySet:
    """Identifies a ready set: a Redis sorted set of sessions that wait for a worker.

    Claims read the per-workspace sets. `ALL_WORKSPACES` selects the combined set, which is ordered by age and used for
    statistics.
    """

    lane: Lane
    ready_class: ReadyClass
    workspace_id: WorkspaceId = ALL_WORKSPACES


@dataclass(frozen=True, slots=True)
class ReadyEntry:
    """A session's entry in a ready set."""

    ready_set: ReadySet
    session_id: SessionId
    fit: EntryConsistency


class ReadySets(Protocol):
    """Ready-set inspection and repair. Methods raise Unavailable or EpochMismatch."""

    def list_ready_sets(self, workspaces: Sequence[WorkspaceId] = ()) -> list[ReadySet]:
        """List the non-empty ready sets of all known lanes, sorted.

        Includes the combined sets and those of each workspace that is in a round-robin ring, capped or listed in
        `workspaces`.
        """
        ...

    def list_ready_entries(self, epoch: EpochId, where: ReadySet, *, first: int, limit: int) -> list[ReadyEntry]:
        """List a range of a ready set's entries, oldest first."""
        ...

    def remove_stray_entries(self, epoch: EpochId, entries: Sequence[ReadyEntry]) -> int:
        """Remove the given entries that are still stray, and return the count."""
        ...
