"""Tokens and cost."""

from grafana.layout import dashboard
from grafana.panels import bars, lines, stat, table
from grafana.queries import current, current_total, growth, rate, total_rate

_COST = "oah_usage_cost_usd_total"
_INPUT = 'oah_usage_tokens_total{kind="input"}'
_OUTPUT = 'oah_usage_tokens_total{kind="output"}'
_CACHED = 'oah_usage_tokens_total{kind="cached"}'
_TOKENS = 'oah_usage_tokens_total{kind=~"input|output"}'

DASHBOARD = dashboard(
    "oah-usage",
    "usage and cost",
    [
        stat(
            "Cost",
            "The cost in the time range. Tokens without a known price add nothing.",
            current_total(growth(_COST)),
            unit="currencyUSD",
        ),
        stat("Input tokens", "Input in the time range, including cached tokens.", current_total(growth(_INPUT))),
        stat("Cached tokens", "The input that providers read from their caches.", current_total(growth(_CACHED))),
        stat("Output tokens", "Output in the time range.", current_total(growth(_OUTPUT))),
        stat(
            "Runs waiting for budget",
            "Runs that have waited over a minute because their workspace's budget is used up.",
            current('max(oah_long_waiting_runs{reason="budget_exhausted"})'),
            colors={0: "green", 1: "orange"},
        ),
    ],
    [
        table(
            "Cost by workspace",
            "The cost in the time range, highest first.",
            f"sort_desc({growth(_COST, 'workspace, agent')} > 0)",
            {"workspace": "Workspace", "agent": "Agent", "Value": "Cost"},
            unit="currencyUSD",
        ),
        bars(
            "Cost per hour by agent",
            "The rate of spending of each profile.",
            {"{{agent}}": f"3600 * {total_rate(_COST, 'agent')}"},
            unit="currencyUSD",
        ),
        bars(
            "Cost per hour by model, approximate",
            "SQL keeps no totals by model. These counters are the workers', so they miss short-lived pods.",
            {"{{model}}": f"3600 * {rate('oah_model_cost_usd_total', 'model')}"},
            unit="currencyUSD",
        ),
    ],
    [
        table(
            "Tokens by workspace",
            "Input and output in the time range, highest first.",
            f"sort_desc({growth(_TOKENS, 'workspace, agent')} > 0)",
            {"workspace": "Workspace", "agent": "Agent", "Value": "Tokens"},
        ),
        bars(
            "Tokens per minute",
            "Compare these with the providers' rate limits.",
            {"{{agent}} {{kind}}": f"60 * {total_rate(_TOKENS, 'agent, kind')}"},
        ),
        lines(
            "Share of input read from cache",
            "If this falls, the same work costs more.",
            {"{{agent}}": f"{total_rate(_CACHED, 'agent')} / ({total_rate(_INPUT, 'agent')} > 0)"},
            unit="percentunit",
        ),
    ],
)
