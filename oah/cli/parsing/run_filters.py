"""The filters with which `oah run list`, `oah run cancel` and `oah requeue` select runs."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import click

from oah.cli.parsing.arguments import search_option, selection_options, workspace_option
from oah.cli.parsing.spec_options import CLASSES

STATUSES = ("queued", "running", "waiting_tool", "completed", "failed", "cancelled", "timed_out")
_RECOVERY_STATES = ("requeued", "failed", "quarantined")


def run_filter_options[F: Callable[..., Any]](
    statuses: Sequence[str], *, default: str = "", event: str = "created"
) -> Callable[[F], F]:
    """Return a decorator that adds the options for filtering runs.

    `statuses` are the choices of `--status`, and `default` describes its default in the help. `event` is the verb in
    the help of `--since` and `--until`.
    """
    status_help = "Filter by status. Repeatable." + (f" Default: {default}." if default else "")
    options = (
        search_option,
        click.option("--session", help="Filter by session."),
        click.option("--parent", metavar="RUN", help="Filter by parent run."),
        click.option("--after", metavar="RUN", help="Only the runs that have this run in --after."),
        click.option("--status", type=click.Choice(statuses), multiple=True, help=status_help),
        click.option("--error-code", help="Filter by error code."),
        click.option("--recovery-state", type=click.Choice(_RECOVERY_STATES), help="Filter by recovery state."),
        click.option("--class", "run_class", type=click.Choice(CLASSES), help="Filter by scheduling class."),
        click.option("--pool", help="Filter by pool."),
        click.option("--worker", help="Filter by the name or ID of the last attempt's worker."),
    )

    def add(command: F) -> F:
        command = selection_options(workspace_option(command), event=event)
        for option in reversed(options):
            command = option(command)
        return command

    return add


def reject_empty_filters(filters: Mapping[str, Any]) -> None:
    """Refuse an empty value, which is usually an unset shell variable and could select too much."""
    if any(isinstance(value, str) and not value.strip() for value in (*filters.values(), *filters.get("label", ()))):
        raise click.UsageError("a filter is empty")
