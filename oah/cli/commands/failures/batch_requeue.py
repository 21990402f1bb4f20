"""The requeues of a batch that need several requests: restarts from the original files, and a higher limit on cost."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

import click

from oah.cli.display.confirmation import confirm
from oah.cli.display.output import emit_json, format_cell
from oah.cli.display.run_summary import is_restarted
from oah.cli.errors import Exit, get_error_code, print_error, print_warning
from oah.cli.parsing.run_filters import reject_empty_filters
from oah.errors import Conflict, InvalidRequest, RequestError
lazy from oah.client import Client
lazy from oah.core import documents


def list_matching(client: Client, filters: Mapping[str, Any], statuses: Sequence[str]) -> list[documents.ListedRun]:
    """List the runs that a requeue's filters select, oldest first. `since` and `until` apply to a run's end."""
    reject_empty_filters(filters)
    query = {"status": statuses, **filters}
    until = query.pop("until", None)
    query["ended_since"] = query.pop("since", None)
    runs = [run for run in reversed(client.runs(**query)) if not is_restarted(run)]
    return [run for run in runs if until is None or _ended_by(run, until)]


def _ended_by(run: documents.Run, until: datetime) -> bool:
    return run["ended_at"] is not None and datetime.fromisoformat(run["ended_at"]) <= until


def agree(runs: Sequence[documents.Run], question: str, *, dry_run: bool, yes: bool, as_json: bool) -> bool:
    """Show the runs of a dry run, or ask for confirmation. Return whether to act. Raises Exit 1 after a refusal."""
    if dry_run and as_json:
        emit_json({"dry_run": True, "total": len(runs), "sample": runs})
    elif dry_run:
        for run in runs:
            click.echo(format_cell(f"{run['id']} {run['status']} {get_error_code(run) or ''}"))
        click.echo(f"{len(runs)} would be requeued")
    elif runs and not (yes or confirm(question)):
        print_error("nothing was requeued")
        raise click.exceptions.Exit(Exit.FAILED)
    return not dry_run


def restart_all(
    client: Client, runs: Sequence[documents.Run], *, reason: str | None, force: bool, as_json: bool
) -> Exit:
    """Repeat each run in a fork with its original files, and print the new runs."""
    items: list[dict[str, object]] = []
    for run in runs:
        try:
            new = client.requeue(run, start="original", attempt=run["attempt"], reason=reason, force=force)
        except RequestError as error:
            print_error(f"{run['id']}: {error.message}", hint=error.hint)
            continue
        items.append({**new, "replaces": run["id"]})
        if not as_json:
            click.echo(f"{new['id']} {new['status']} in place of {run['id']}")
        if client.runs(after=run["id"], limit=1):
            print_warning(
                f"the dependents of {run['id']} do not follow the new run; "
                f"to resume them, run `oah requeue {run['id']}` and then requeue them"
            )
    if as_json:
        emit_json({"total": len(items), "items": items})
    elif not runs:
        click.echo("there is nothing to requeue")
    return Exit.DONE if len(items) == len(runs) else Exit.FAILED


def find_cost_limit(client: Client, runs: Sequence[documents.Run]) -> str:
    """Return the run that holds the limit on the cost of these runs' batch."""
    parents = (client.run(each) for each in {run["parent_run_id"] for run in runs} if each is not None)
    holders = [parent["id"] for parent in parents if "max_cost_usd" in parent]
    if not holders:
        raise InvalidRequest("no matching run belongs to a batch with --total-cost")
    if len(holders) > 1:
        hint = f"choose one with --parent: {' '.join(sorted(holders))}"
        raise Conflict(f"the matching runs belong to {len(holders)} batches with --total-cost", hint=hint)
    return holders[0]


def list_stopped(runs: Sequence[documents.Run], holder: str) -> list[documents.Run]:
    """Return the runs that the holder's limit has stopped, and the dependents that were cancelled as a result."""
    stopped: dict[str, documents.Run] = {}
    for run in runs:
        error = run["error"]
        if error is None or run["ended_at"] is None:
            continue
        is_over_limit = error["code"] == "usage_limit" and holder in error["message"]
        if is_over_limit or (error["code"] == "predecessor_failed" and stopped.keys() & run.get("after", ())):
            stopped[run["id"]] = run
    return list(stopped.values())
