"""Decide whether a worker's failures are its own, by comparing them with the results of its peers.

A worker whose DNS is broken gets the same errors as every worker does in a provider's outage. So after three failures
in a row it *avoids* that workspace's sessions of the profile, and its peers try them. If a peer succeeds and the worker
then fails again, the worker is at fault. If the peers fail too, the fault is left to the circuit's breaker. Other
workspaces are not affected, because a workspace can provoke failures on a worker of its choice.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.ids import WorkerId, WorkspaceId
from oah.core.policy.dispatch.breaker import is_healthy


@dataclass(frozen=True, slots=True, kw_only=True)
class Streak:
    """A worker's consecutive failures in one workspace and lane, each before the model had responded.

    Attributes:
        code: The error code of the latest failure.
        circuit_id: The circuit against which the latest failure counts, if there is one.
        since: The start of the first failed attempt.
    """

    worker_id: WorkerId
    workspace_id: WorkspaceId
    lane: Lane
    code: str
    circuit_id: str | None
    since: datetime
    failures: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerResults:
    """The runs of a streak's workspace and lane that one peer has completed, or failed with the streak's code."""

    completed: int = 0
    failed: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """The results of other workers since a streak began, and the runs that wait.

    Attributes:
        workspace: The name of the streak's workspace.
        is_shared_fault: Whether the circuit's breaker is open for failures of other workers too.
        has_limited_run: Whether a waiting run has a deadline or a start timeout, or a parent that may have one.
        has_lone_run: Whether only one run waits, and no worker has tried it.
    """

    workspace: str = ""
    peers: Mapping[WorkerId, PeerResults] = field(default_factory=dict)
    is_shared_fault: bool = False
    has_waiting_run: bool = False
    has_limited_run: bool = False
    has_lone_run: bool = False


def is_workers_fault(seen: Comparison) -> bool:
    """Decide after a failure whether the worker is at fault.

    That needs a peer's success between two of the worker's failures. A later success may only follow a short outage.
    """
    return not seen.is_shared_fault and any(each.completed and not each.failed for each in seen.peers.values())


def list_substitutes(
    streak: Streak, seen: Comparison, workers: Iterable[WorkerReport], *, is_urgent: bool
) -> list[WorkerReport]:
    """Return the peers that can take over a streak's work. Without one, the worker must go on trying.

    An urgent run must start when it would without a breaker, so it needs a peer that has a free slot.
    """

    def can_substitute(peer: WorkerReport) -> bool:
        results = seen.peers.get(peer.id, PeerResults())
        avoided = {(each.workspace_id, each.profile) for each in peer.avoidances}
        has_failed = results.failed > results.completed or (streak.workspace_id, streak.lane.profile) in avoided
        has_room = not is_urgent or peer.free_capacity_for(streak.lane.profile, subagent=False) > 0
        return peer.id != streak.worker_id and is_healthy(peer, streak.lane) and has_room and not has_failed

    return [] if seen.is_shared_fault else list(filter(can_substitute, workers))
