"""Choose between a program's own estimate of a turn's cost and the prices of its logged calls."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from oah.core.model.providers.prices import ModelCall
from oah.core.model.providers.usage import Usage


@dataclass(frozen=True, slots=True)
class TurnPricer:
    """Computes a turn's cost from its model calls.

    `find_cost` returns a call's cost, if it is known. `configured` names the models that an administrator priced.
    """

    find_cost: Callable[[ModelCall], float | None]
    configured: Collection[str] = ()

    def complete(self, reported: Usage, calls: Sequence[ModelCall]) -> Usage:
        """Return a turn's usage with its cost, and with the number of tokens that have no price.

        The cost is computed from `calls`. The agent program's own estimate is kept instead if it used only its maker's
        models and no administrator has priced them. That estimate includes calls that the program's log leaves out.
        """
        is_configured = any(
            name in self.configured for call in calls for name in (call.requested_model, call.served_model)
        )
        has_estimate = reported.cost_usd is not None
        if has_estimate and not (is_configured or any(call.is_foreign for call in calls)):
            return reported
        named = (call for call in calls if call.requested_model or call.served_model)
        priced = [(call, cost) for call in named if (cost := self.find_cost(call)) is not None]
        unpriced = (reported.total_tokens or 0) - sum(call.usage.total_tokens or 0 for call, _ in priced)
        if not priced or (has_estimate and len(priced) < len(calls) and not is_configured):
            return reported.with_unpriced(unpriced)  # A guess lets a budget count.
        return replace(reported, cost_usd=sum(cost for _, cost in priced)).with_unpriced(unpriced).sanitized()
