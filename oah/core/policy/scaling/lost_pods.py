"""Decide which pods of a pool need a substitute, and store them with a scaling decision.

A pod is lost if it counts toward the pool's size, takes no runs, and has a cause that a new pod would not share. A pod
that has never worked is therefore lost only if its volume or its node is known to be at fault.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict
from datetime import datetime, timedelta
from typing import Any

from oah.core.model.scaling.pods import Losses, LostPod, Obstacle, PodPlace
from oah.core.policy.scaling.scale_down import Member

REFRESH_INTERVAL = timedelta(minutes=1)
"""How often the leader confirms a record of lost pods."""
_MAX_AGE = 3 * REFRESH_INTERVAL
"""An older record is void, because no controller scales its pool any more."""
RETURN_PATIENCE = timedelta(minutes=5)
"""How long a lost pod keeps its substitute while it starts again. The chart's startup probe allows as long."""
_LOST = "lost"


def find_lost(
    members: Sequence[Member],
    places: Mapping[str, PodPlace],
    *,
    earlier: Mapping[str, Obstacle],
    have_worked: Collection[str],
    starting: Collection[str],
    patience: timedelta,
    is_reliable: bool,
) -> list[LostPod]:
    """Return the lost pods among the members that the pool keeps.

    Args:
        members: The pool's members.
        places: The pods by name.
        earlier: The causes of the pods that were lost in the last pass. They stay lost until a worker reports.
        have_worked: The names under which a worker has reported. A StatefulSet gives them to its replacements.
        starting: The pods without an obstacle whose workers may still report.
        patience: How long a worker may be silent.
        is_reliable: Whether the registry's silence can be believed.
    """
    staying = [(each, places[each.name]) for each in members if each.removal is None and each.name in places]
    earlier = {name: cause for name, cause in earlier.items() if cause is not Obstacle.BESIDE_SILENT}
    causes: dict[str, Obstacle] = {}
    for member, place in staying:
        has_worked = member.name in have_worked or member.name in earlier
        is_returning = member.name in earlier and member.name in starting
        obstacle = Obstacle.NOT_STARTED if is_returning else place.obstacle
        if member.report is not None:
            if obstacle is Obstacle.TERMINATING and member.is_unschedulable and not member.idle:
                causes[member.name] = Obstacle.LEAVING
        elif obstacle is None:
            continue
        elif member.silent >= patience and _explains_silence(obstacle, has_worked=has_worked, is_reliable=is_reliable):
            causes[member.name] = obstacle
        elif member.name in earlier:
            causes[member.name] = earlier[member.name]
    # A substitute can land on a node that is cut off from the stores. One more is tried for each such node.
    cut_off = {places[name].node for name, cause in causes.items() if cause is Obstacle.WORKER_SILENT}
    silent = (place for member, place in staying if member.silent >= patience and member.name not in causes)
    beside = {place.node: place.name for place in silent if place.node in cut_off}
    causes |= dict.fromkeys(beside.values(), Obstacle.BESIDE_SILENT)
    return [LostPod(name, places[name].node, places[name].claim, cause) for name, cause in sorted(causes.items())]


def _explains_silence(obstacle: Obstacle, *, has_worked: bool, is_reliable: bool) -> bool:
    if obstacle is Obstacle.NOT_STARTED:  # A new pod may only be pulling its image.
        return has_worked
    return is_reliable or obstacle is not Obstacle.WORKER_SILENT


def write_detail(detail: Mapping[str, Any], losses: Losses | None, now: datetime) -> dict[str, Any]:
    """Return a decision's details with the pool's lost pods. They are unchanged while their record is recent."""
    others = {name: value for name, value in detail.items() if name != _LOST}
    if losses is None:
        return others
    if read_detail(detail, now, max_age=REFRESH_INTERVAL) == losses:
        return dict(detail)
    pods = [{**asdict(each), "cause": each.cause.value} for each in losses.pods]
    return {**others, _LOST: {**asdict(losses), "pods": pods, "seen_at": now.timestamp()}}


def read_detail(detail: Mapping[str, Any], now: datetime, *, max_age: timedelta = _MAX_AGE) -> Losses | None:
    """Return the lost pods in the details of a pool's last decision, unless their record is old or unreadable."""
    try:
        stored = detail[_LOST]
        pods = tuple(
            LostPod(str(each["name"]), str(each["node"]), str(each["claim"]), Obstacle(each["cause"]))
            for each in stored["pods"]
        )
        losses = Losses(pods, str(stored["namespace"]), fill_maximum=bool(stored["fill_maximum"]))
        return losses if now.timestamp() - stored["seen_at"] < max_age.total_seconds() else None
    except KeyError, TypeError, ValueError:
        return None
