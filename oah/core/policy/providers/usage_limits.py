"""Decide whether a run may send another model request under its own limits, its ancestors' and its workspace's."""

from collections.abc import Iterable

from oah.core.model.ids import RunId
from oah.core.model.providers.usage_limit import UsageLimit
from oah.core.model.runs.run import RunError


def find_reached_limit(limits: Iterable[UsageLimit], run_id: RunId, *, unpriced: str | None = None) -> RunError | None:
    """Return the error that stops the run, if any.

    `unpriced` names a model without a known price that the run has used. A limit on cost alone would never stop it.
    """
    for limit in limits:
        owner = _describe_owner(limit, run_id)
        if (spent := _describe_excess(limit)) and limit.run_id is None:
            return RunError("budget_exhausted", f"the workspace's budget is used up: {spent}")
        if spent:
            return RunError("usage_limit", f"the limit of {owner} is reached: {spent}")
        if unpriced is not None and limit.max_tokens is None:
            message = (
                f"the cost limit of {owner} cannot be enforced, because the model '{unpriced}' has no known price; "
                "add a token limit, give the model a price in OAH_PRICES, or upgrade the package genai-prices"
            )
            return RunError("limit_unenforceable", message)
    return None


def _describe_owner(limit: UsageLimit, run_id: RunId) -> str:
    if limit.run_id is None:
        return "the workspace"
    return "this run" if limit.run_id == run_id else f"its ancestor {limit.run_id}"


def _describe_excess(limit: UsageLimit) -> str:
    tokens, cost = limit.used.total_tokens or 0, limit.used.cost_usd or 0
    if limit.max_tokens is not None and tokens >= limit.max_tokens:
        return f"used {tokens:,} of {limit.max_tokens:,} tokens"
    if limit.max_cost_usd is not None and cost >= limit.max_cost_usd:
        return f"used ${cost:.6g} of ${limit.max_cost_usd:.6g}"
    return ""
