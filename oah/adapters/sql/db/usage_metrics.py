"""Count the usage that a transaction has committed, so that the metrics agree with the stored totals."""

from typing import NamedTuple

from oah.core.model.providers.usage import Usage
from oah.ports.telemetry import Telemetry


class RecordedUsage(NamedTuple):
    """Tokens and cost that a transaction has added to the stored totals. `workspace` is a name, not an ID."""

    workspace: str
    agent: str
    model: str
    usage: Usage


def count_usage(telemetry: Telemetry, recorded: RecordedUsage) -> None:
    """Add the recorded tokens to the metrics' counters, and also the cost if it is known."""
    workspace, agent, model, usage = recorded
    tokens = {"input": usage.input_tokens, "output": usage.output_tokens, "cached": usage.cached_tokens}
    for kind, count in tokens.items():
        telemetry.count("oah_tokens_total", count or 0, agent=agent, kind=kind)
        telemetry.count("oah_model_tokens_total", count or 0, workspace=workspace, agent=agent, model=model, kind=kind)
    if usage.cost_usd is not None:
        telemetry.count("oah_cost_usd_total", usage.cost_usd, agent=agent)
        telemetry.count("oah_model_cost_usd_total", usage.cost_usd, workspace=workspace, agent=agent, model=model)
