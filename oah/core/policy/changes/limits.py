"""The limits on the cost and duration of a change's runs."""

from collections.abc import Mapping
from typing import Any

METERED_LIMITS = ("max_cost_usd", "max_tokens")
_LIMITS = (*METERED_LIMITS, "timeout_seconds", "idle_timeout_seconds", "step_timeout_seconds", "model_timeout_seconds")


def read_limits(run: Mapping[str, Any]) -> dict[str, Any]:
    """Return the run fields that bound a run's cost and duration."""
    return {name: run[name] for name in _LIMITS if run.get(name) is not None}


def tighten(limits: Mapping[str, Any], others: Mapping[str, Any]) -> dict[str, Any]:
    """Combine two sets of limits, keeping the lower value of each."""
    given = [read_limits(limits), read_limits(others)]
    return {name: min(each[name] for each in given if name in each) for name in given[0] | given[1]}
