"""Limits on tokens and cost that stop a run while it is active."""

from dataclasses import dataclass

from oah.core.model.ids import RunId
from oah.core.model.providers.usage import Usage


@dataclass(frozen=True, slots=True)
class UsageLimit:
    """A limit and the usage that counts towards it. `run_id` is None for a workspace's budget."""

    run_id: RunId | None
    max_tokens: int | None
    max_cost_usd: float | None
    used: Usage
