"""The work that a running worker leaves to its peers, because it keeps failing that work."""

from __future__ import annotations

from dataclasses import dataclass

from oah.core.model.dispatch.breaker import Avoidance
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import WorkspaceId


@dataclass(slots=True)
class AvoidedWork:
    """The lanes and workspaces whose runs this worker leaves to its peers, because it keeps failing them.

    Written only by `Avoider`. `claims` goes into each claim, and `reports` into each heartbeat.
    """

    claims: tuple[tuple[Lane, WorkspaceId], ...] = ()
    reports: tuple[Avoidance, ...] = ()
