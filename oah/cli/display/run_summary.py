"""Count runs by their status and their check's verdict, and add up their tokens and cost."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from oah.cli.display.output import Column, print_table
from oah.cli.errors import print_warning

type _Run = Mapping[str, Any]


class Totals(TypedDict):
    """The totals of some runs. `unpriced_runs` have used tokens that `cost_usd` omits."""

    runs: int
    statuses: dict[str, int]
    checks: dict[str, int]
    input_tokens: int
    output_tokens: int
    cost_usd: float
    unpriced_runs: int


class Summary(TypedDict):
    """The totals of all runs, and those for each agent if the runs name theirs."""

    total: Totals
    agents: dict[str, Totals]


def summarize_runs(runs: Sequence[_Run]) -> Summary:
    """Summarize runs or their results. A run that another has replaced counts as `restarted`, and keeps its cost."""
    by_agent = defaultdict(list)
    for run in runs:
        if agent := run.get("agent"):
            by_agent[agent].append(run)
    return {"total": _add_up(runs), "agents": {agent: _add_up(by_agent[agent]) for agent in sorted(by_agent)}}


def is_restarted(run: _Run) -> bool:
    """Return whether a run in a fork has replaced this one."""
    return "restarted_as" in (run.get("recovery") or {})


def print_summary(summary: Summary, *, err: bool = False) -> None:
    """Print a row for each agent, and one for the total unless it would repeat the only agent's."""
    total, rows = summary["total"], list(summary["agents"].items())
    columns: list[Column[tuple[str, Totals]]] = [
        ("AGENT", lambda row: row[0]),
        ("RUNS", lambda row: row[1]["runs"]),
        ("STATUS", lambda row: _format_counts(row[1]["statuses"])),
        ("CHECK", lambda row: _format_counts(row[1]["checks"])),
        ("TOKENS", lambda row: f"{row[1]['input_tokens'] + row[1]['output_tokens']:,}"),
        ("COST", lambda row: f"${row[1]['cost_usd']:,.2f}"),
    ]
    print_table(rows if len(rows) == 1 else [*rows, ("all", total)], columns, err=err)
    if total["unpriced_runs"]:
        print_warning(f"the cost omits tokens of {total['unpriced_runs']} run(s), because their models have no price")


def _add_up(runs: Sequence[_Run]) -> Totals:
    usages = [run["usage"] for run in runs if run.get("usage")]
    checks = (run["check"]["status"] for run in runs if run.get("check") and not is_restarted(run))
    return {
        "runs": len(runs),
        "statuses": dict(Counter("restarted" if is_restarted(run) else run["status"] for run in runs)),
        "checks": dict(Counter(checks)),
        "input_tokens": sum(each["input_tokens"] or 0 for each in usages),
        "output_tokens": sum(each["output_tokens"] or 0 for each in usages),
        "cost_usd": round(sum(each["cost_usd"] or 0.0 for each in usages), 9),
        "unpriced_runs": sum(map(_is_unpriced, usages)),
    }


def _is_unpriced(usage: Mapping[str, Any]) -> bool:
    return bool(usage.get("unpriced_tokens") or (usage["cost_usd"] is None and usage["input_tokens"]))


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))
