"""Charge a worker's excess of waiting runs to the workspaces that cause it.

A workspace's *charge* is the number of idle slots that its new runs must leave free. It is the excess that the worker
would have without the workspaces that have more waiting runs. The largest user therefore bears the whole excess, and a
workspace without waiting runs bears none.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.fleet.capacity import count_excess_waiting

_CHILD_CLASSES = (ReadyClass.RESUME, ReadyClass.SUBAGENT)
"""The classes that may use the slots that are reserved for subagents."""


@dataclass(frozen=True, slots=True)
class ClaimLimit:
    """The most sessions that one claim may take, and each workspace, class and slot weight that it passes over."""

    sessions: int
    barred: tuple[tuple[WorkspaceId, ReadyClass, int], ...] = ()


def compute_charges(waiting: Mapping[WorkspaceId, int], limit: int) -> dict[WorkspaceId, int]:
    """Return how many idle slots each workspace's new runs must leave free on a worker.

    `waiting` has each workspace's number of waiting runs, and `limit` is the worker's limit for such runs. Workspaces
    with a charge of zero are left out.
    """
    charges = {
        workspace_id: count_excess_waiting(sum(other for other in waiting.values() if other <= own), limit)
        for workspace_id, own in waiting.items()
    }
    return {workspace_id: charge for workspace_id, charge in charges.items() if charge}


def limit_claim(
    charges: Mapping[WorkspaceId, int], with_parents: Collection[WorkspaceId], *, idle: int, weight: int, reserve: int
) -> ClaimLimit:
    """Limit a claim so that each workspace leaves free the number of idle slots that `charges` gives for it.

    The worker has `idle` free slots, of which `reserve` are kept for subagents. Each run needs `weight` slots.

    `with_parents` names the workspaces with runs that wait for their subagents. The subagents of those workspaces may
    use every idle slot.
    """
    sessions = idle // weight
    barred: list[tuple[WorkspaceId, ReadyClass, int]] = []
    for workspace_id, charge in charges.items():
        left = idle - charge
        if left >= weight and left > reserve:
            sessions = min(sessions, max((left - reserve) // weight, 1))
            continue
        has_room = left >= weight
        if has_room and workspace_id not in with_parents:
            sessions = min(sessions, left // weight)
        allowed = _CHILD_CLASSES if has_room or workspace_id in with_parents else ()
        barred += [(workspace_id, each, weight) for each in ReadyClass if each not in allowed]
    return ClaimLimit(sessions, tuple(barred))
