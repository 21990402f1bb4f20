"""Report tokens and costs with `oah usage`, and show or set a spending limit with `oah workspace budget`."""

import math
from collections.abc import Mapping
from datetime import UTC, date, datetime

import click

from oah.cli.display.output import emit_json, field, json_option, print_list
from oah.cli.parsing.arguments import Parsed, actor_option, omit_unset, workspace_option
from oah.cli.server_access.connection import Connection, pass_connection
from oah.core.model.access.actor import split_key_actor
from oah.core.parsing.values import parse_timestamp
from oah.errors import Forbidden, InvalidRequest
lazy from oah.client import Client
lazy from oah.core import documents

_DAY = Parsed("day", lambda text: parse_timestamp(text, now=datetime.now(UTC), zone=UTC).astimezone(UTC).date())
_AMOUNTS = (
    ("INPUT", field("input_tokens")),
    ("CACHED", field("cached_tokens")),
    ("OUTPUT", field("output_tokens")),
    ("COST", lambda row: None if row["cost_usd"] is None else f"${row['cost_usd']:,.4f}{_describe_gap(row)}"),
)
_OUTCOMES = (
    ("OPENED", field("opened")),
    ("MERGED", field("merged")),
    ("CLOSED", field("closed")),
    ("PER MERGE", lambda row: row.get("cost_per_merge_usd") and f"${row['cost_per_merge_usd']:,.2f}"),
)
_REVIEWS = (("REVIEWS", field("reviews")), ("FINDINGS", field("findings")), ("FIXED", field("fixed_findings")))


@click.command()
@workspace_option
@click.option("--since", type=_DAY, help="First UTC day to include, such as 2026-01-31 or 7d.")
@click.option("--until", type=_DAY, help="Last UTC day to include.")
@actor_option
@click.option(
    "--by",
    type=click.Choice(["agent", "actor", "repository"]),
    default="agent",
    show_default=True,
    help="Group the rows.",
)
@json_option
@pass_connection
def usage(
    connection: Connection,
    /,
    *,
    workspace: str | None,
    since: date | None,
    until: date | None,
    actor: str | None,
    by: str,
    as_json: bool,
) -> None:
    """Show tokens and cost per workspace and agent, actor or repository.

    A dash means that no run reported the value. `oah run show` and `oah session show` have the usage of a single run or
    session.
    """
    client = connection.client
    names = [workspace] if workspace else [each["name"] for each in client.workspaces()]
    reports = {name: client.usage(name, since=since, until=until, actor=actor) for name in names}
    if (actor is not None or by == "actor") and any("actors" not in report for report in reports.values()):
        raise InvalidRequest("the API is too old to report usage by actor", hint="upgrade it")
    if by == "repository" and any("repositories" not in report for report in reports.values()):
        raise InvalidRequest("the API is too old to report usage by repository", hint="upgrade it")
    if as_json:
        emit_json({"items": list(reports.values()), "more": False})
        return
    rows = [
        {"workspace": name, by: group, **totals}
        for name, report in reports.items()
        for group, totals in _list_groups(report, by)
    ]
    columns = [("WORKSPACE", field("workspace")), (by.upper(), field(by)), *_AMOUNTS]
    if by == "repository":
        columns += (*_OUTCOMES, *_REVIEWS) if any(row.get("reviews") for row in rows) else _OUTCOMES
    if by == "actor" and (key_names := _read_key_names(client)):
        columns.append(("KEY NAME", lambda row: key_names.get(split_key_actor(row["actor"])[0])))
    print_list(rows, columns, as_json=False)
    for name, report in reports.items():
        for line in _describe_budgets(report):
            click.echo(f"{name}: {line}")


def _list_groups(report: documents.WorkspaceUsage, by: str) -> list[tuple[str, Mapping[str, object]]]:
    """Return a report's rows, ending with the workspace's total."""
    groups: Mapping[str, Mapping[str, object]]
    if by == "repository":
        groups = {name: {**each, **each["usage"]} for name, each in report["repositories"].items()}
    else:
        groups = report["actors"] if by == "actor" else report["agents"]
    return [*groups.items(), ("(total)", report["usage"])]


def _read_key_names(client: Client) -> dict[str, str]:
    """Return the names of the API keys by their actors, or none if the caller may not list keys."""
    try:
        keys = client.keys()
    except Forbidden:
        return {}
    return {f"key:{key['id']}": key["name"] for key in keys}


@click.command()
@click.argument("workspace")
@click.option("--max-tokens", type=click.IntRange(1), help="Limit on input plus output tokens per period.")
@click.option("--max-cost", type=click.FloatRange(0, 10**9, min_open=True), help="Limit in US dollars per period.")
@click.option("--period", type=click.Choice(["day", "week", "month"]), help="Calendar period in UTC. Default: month.")
@click.option(
    "--stop-active-runs/--no-stop-active-runs", default=None, help="Also stop active runs once the budget is used up."
)
@click.option("--per-person", is_flag=True, help="Change or remove the budget that each person has.")
@click.option("--remove", is_flag=True, help="Remove the budget.")
@json_option
@pass_connection
def budget(
    connection: Connection,
    /,
    workspace: str,
    *,
    max_tokens: int | None,
    max_cost: float | None,
    period: str | None,
    stop_active_runs: bool | None,
    per_person: bool,
    remove: bool,
    as_json: bool,
) -> None:
    """Show, change or remove a workspace's budget.

    Once it is used up, new runs wait for the next period. A person whose own budget is used up cannot submit.
    Options that are left out keep their value.
    """
    changes = omit_unset(period=period, max_tokens=max_tokens, max_cost_usd=max_cost)
    if stop_active_runs is not None:
        if per_person:
            raise click.UsageError("a person's budget does not stop active runs")
        changes["stop_active_runs"] = stop_active_runs
    if remove and changes:
        raise click.UsageError("--remove cannot be combined with a limit or a period")
    if max_cost is not None and math.isnan(max_cost):
        raise click.UsageError("--max-cost must be a number")
    if changes or remove:
        connection.require_one_server()
    client = connection.client
    result: documents.WorkspaceBudget
    result = client.remove_budget(workspace, per_person=per_person) if remove else client.usage(workspace)
    if changes:
        current: Mapping[str, object] = (result.get("person_budget") if per_person else result["budget"]) or {}
        kept = {name: current.get(name) for name in ("period", "max_tokens", "max_cost_usd")}
        result = client.set_budget(workspace, per_person=per_person, **omit_unset(**kept) | changes)
    if as_json:
        personal = omit_unset(person_budget=result.get("person_budget"))
        emit_json({"workspace_id": result["workspace_id"], "budget": result["budget"], **personal})
    else:
        click.echo("\n".join(_describe_budgets(result)) or "no budget")


def _describe_budgets(budgets: documents.WorkspaceBudget) -> list[str]:
    own = [_describe_budget(budgets["budget"])] if budgets["budget"] else []
    return [*own, _describe_person_budget(budgets["person_budget"])] if "person_budget" in budgets else own


def _describe_person_budget(limits: documents.PersonBudget) -> str:
    tokens, cost = limits["max_tokens"], limits["max_cost_usd"]
    amounts = " and ".join(filter(None, (f"{tokens:,} tokens" if tokens else "", f"${cost:,.2f}" if cost else "")))
    refused = f"; used up by {', '.join(limits['exhausted_by'])}" if limits["exhausted_by"] else ""
    return f"each person has {amounts} per {limits['period']}; resets at {limits['resets_at'][:10]} 00:00 UTC{refused}"


def _describe_gap(totals: Mapping[str, object]) -> str:
    unpriced = totals.get("unpriced_tokens")
    return f" ({unpriced:,} tokens have no price)" if unpriced else ""


def describe_usage(totals: documents.Usage) -> str:
    """Describe the known usage values in one line, which is empty if there are none."""
    counts = (
        (totals["input_tokens"], "input"),
        (totals["output_tokens"], "output"),
        (totals["cached_tokens"], "cached"),
    )
    tokens = ", ".join(f"{count:,} {kind}" for count, kind in counts if count is not None)
    cost = "" if totals["cost_usd"] is None else f"cost: ${totals['cost_usd']:,.4f}{_describe_gap(totals)}"
    return "; ".join(filter(None, (tokens and f"tokens: {tokens}", cost)))


def _describe_budget(status: documents.Budget) -> str:
    used, parts = status["used"], []
    if status["max_tokens"] is not None:
        parts.append(
            f"{(used['input_tokens'] or 0) + (used['output_tokens'] or 0):,} of {status['max_tokens']:,} tokens"
        )
    if status["max_cost_usd"] is not None:
        parts.append(f"${used['cost_usd'] or 0:,.2f} of ${status['max_cost_usd']:,.2f}")
    state = "new runs wait until" if status["exhausted"] else "resets at"
    stops = "; stops active runs" if status.get("stop_active_runs") else ""
    return f"used {' and '.join(parts)} per {status['period']}; {state} {status['resets_at'][:10]} 00:00 UTC{stops}"
