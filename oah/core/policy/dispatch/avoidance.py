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
    """The other workers' results since a streak of failures began, and facts about the queued runs that it affects.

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
    """Decide, just after a failure, whether the worker is at fault instead of an outside service.

    A peer must have completed a run during the streak, without getting the same error. A success after the worker's
    last failure would prove nothing, because a short outage may have ended by then.
    """
    return not seen.is_shared_fault and any(each.completed and not each.failed for each in seen.peers.values())


def list_substitutes(
    streak: Streak, seen: Comparison, workers: Iterable[WorkerReport], *, is_urgent: bool
) -> list[WorkerReport]:
    """Return the peers that can take over the runs that a worker keeps failing.

    If there is no such peer, the worker must keep trying. `is_urgent` means that a run must not be delayed, so only
    peers with a free slot qualify.
    """

    def can_substitute(peer: WorkerReport) -> bool:
        results = seen.peers.get(peer.id, PeerResults())
        avoided = {(each.workspace_id, each.profile) for each in peer.avoidances}
        has_failed = results.failed > results.completed or (streak.workspace_id, streak.lane.profile) in avoided
        has_room = not is_urgent or peer.free_capacity_for(streak.lane.profile, subagent=False) > 0
        return peer.id != streak.worker_id and is_healthy(peer, streak.lane) and has_room and not has_failed

    return [] if seen.is_shared_fault else list(filter(can_substitute, workers))
