"""Choose the order in which a worker searches the ready queues when it claims sessions.

A *lane* is the queue for one pool and agent profile. Each lane is divided into *classes* of urgency. A *suspect*
session has a run that may crash its worker.

The `resume` class always comes first. The other classes take the next position by weighted round-robin, and lanes
rotate, so nothing starves. The suspect class comes last except on its turn. It is left out if the worker cannot accept
a suspect session. The order is deterministic for a given claim counter.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache

from oah.core.model.dispatch.lane import Lane
from oah.core.model.runs.run import ReadyClass

Order = tuple[tuple[Lane, ReadyClass], ...]


@dataclass(frozen=True, slots=True)
class ClaimOrderRules:
    """Round-robin weights for each class.

    `subagent_reserve` slots accept only `resume` and `subagent` work, so that parents waiting for children cannot fill
    a pool.
    """

    interactive: int = 8
    subagent: int = 4
    background: int = 1
    suspect: int = 1
    subagent_reserve: int = 0


@dataclass(frozen=True, slots=True)
class ClaimOrderView:
    """The worker's lanes and idle slots, and whether it can accept a suspect session."""

    lanes: tuple[Lane, ...]
    idle: int
    suspect_place: bool = True
    takes_released: bool = True
    """Whether the worker claims the `resume` class, whose runs a rollout or repeated outages interrupted."""


@cache
def build_class_cycle(rules: ClaimOrderRules) -> tuple[ReadyClass, ...]:
    """Build one cycle of classes using smooth weighted round-robin."""
    weights = {
        ReadyClass.INTERACTIVE: rules.interactive,
        ReadyClass.SUBAGENT: rules.subagent,
        ReadyClass.BACKGROUND: rules.background,
        ReadyClass.SUSPECT: rules.suspect,
    }
    total = sum(weights.values())
    credit = dict.fromkeys(weights, 0)
    cycle: list[ReadyClass] = []
    for _ in range(total):
        for ready_class, weight in weights.items():
            credit[ready_class] += weight
        first = max(credit, key=lambda each: credit[each])
        credit[first] -= total
        cycle.append(first)
    return tuple(cycle)


def build_claim_order(view: ClaimOrderView, rules: ClaimOrderRules, *, counter: int) -> Order:
    """Return the (lane, class) pairs to search, in order, for claim number `counter`."""
    if not view.lanes:
        return ()
    cycle = build_class_cycle(rules)
    first = cycle[counter % len(cycle)]
    classes = [ReadyClass.RESUME, first]
    for ready_class in (ReadyClass.INTERACTIVE, ReadyClass.SUBAGENT, ReadyClass.BACKGROUND, ReadyClass.SUSPECT):
        if ready_class not in classes:
            classes.append(ready_class)
    if not view.suspect_place:
        classes.remove(ReadyClass.SUSPECT)
    if view.idle <= rules.subagent_reserve:
        classes = [ReadyClass.RESUME, ReadyClass.SUBAGENT]
    if not view.takes_released:
        classes.remove(ReadyClass.RESUME)
    lanes = _rotate(view.lanes, counter // len(cycle) + counter % len(cycle))
    return tuple((lane, ready_class) for ready_class in classes for lane in lanes)


def _rotate(lanes: Sequence[Lane], by: int) -> Sequence[Lane]:
    start = by % len(lanes)
    return (*lanes[start:], *lanes[:start])
