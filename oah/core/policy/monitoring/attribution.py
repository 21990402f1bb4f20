"""Make the usage of a workspace's actors add up to its total."""

from __future__ import annotations

from collections.abc import Mapping

from oah.core.model.access import actor
from oah.core.model.providers.usage import Usage, sum_usage

ByAgent = Mapping[str, Usage]


def add_unattributed(by_actor: Mapping[str, ByAgent], totals: ByAgent) -> Mapping[str, ByAgent]:
    """Assign the part of `totals` that no actor accounts for to the actor `unknown`."""
    unattributed = {}
    for agent, total in totals.items():
        rest = total.since(sum_usage([each[agent] for each in by_actor.values() if agent in each]))
        if rest.total_tokens or round(rest.cost_usd or 0, 6):  # Sums of floats differ in their last digits.
            unattributed[agent] = rest
    return {**by_actor, actor.UNKNOWN: unattributed} if unattributed else by_actor
