"""`oah workspace`: manage workspaces, which scope keys, quotas and fairness."""

import json
from collections.abc import Sequence
from typing import Any

import click

from oah.cli.commands.work.usage import budget
from oah.cli.display.output import Column, emit_json, field, format_age, json_option, print_item, print_list
from oah.cli.errors import print_warning
from oah.cli.parsing.arguments import INPUT_FILE, WORKTREE, Choice, omit_unset, read_file
from oah.cli.parsing.spec_options import STRATEGIES, Spec, merge_specs, session_options, to_host_list
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
lazy from oah.core import documents
lazy from oah.core.policy.runs.answer_schema import normalize_answer_rule

_COLUMNS: Sequence[Column[documents.Workspace]] = (
    ("WORKSPACE", field("id")),
    ("NAME", field("name")),
    ("WEIGHT", field("weight")),
    ("MAX ACTIVE", field("max_active_runs")),
    ("MAX QUEUED", field("max_queued_runs")),
    ("RUNS/MIN", field("runs_per_minute")),
    ("AGE", lambda item: format_age(item.get("created_at"))),
)


@click.group()
def workspace() -> None:
    """Manage workspaces and their quotas."""


workspace.add_command(budget)


@workspace.command("list")
@json_option
@pass_connection
def list_(connection: Connection, /, *, as_json: bool) -> None:
    """List the workspaces that the key can access."""
    print_list(connection.client.workspaces(), _COLUMNS, as_json=as_json)


@workspace.command()
@click.argument("name")
@click.option("--weight", type=click.IntRange(1), help="Relative share of capacity under load. New workspaces have 1.")
@click.option("--max-active-runs", type=click.IntRange(1), help="Maximum number of concurrent runs.")
@click.option("--max-queued-runs", type=click.IntRange(1), help="Maximum number of queued runs.")
@click.option("--rate", "runs_per_minute", type=click.IntRange(1), help="Maximum runs submitted per minute.")
@click.option(
    "--burst",
    "runs_burst",
    type=click.IntRange(1),
    help="Maximum runs submitted in a burst. If unset, equal to --rate.",
)
@click.option(
    "--recovery-strategy",
    type=click.Choice(STRATEGIES),
    help="Action if a run's worker is lost. If unset, the deployment's setting applies.",
)
@click.option(
    "--recovery-max-attempts",
    type=click.IntRange(0, 1_000),
    help="Maximum requeues after losing a worker. If unset, the deployment's setting applies.",
)
@json_option
@pass_connection
def create(connection: Connection, /, name: str, *, as_json: bool, **options: Any) -> None:
    """Create a workspace and print its ID."""
    connection.require_one_server()
    created = connection.client.create_workspace(name, **omit_unset(**options))
    if as_json:
        emit_json(created)
    else:
        click.echo(created["id"])


@workspace.command()
@click.argument("workspace")
@json_option
@pass_connection
def show(connection: Connection, /, workspace: str, *, as_json: bool) -> None:
    """Show a workspace by ID or name."""
    found = connection.client.workspace(workspace)
    print_item(found, as_json=as_json)


def _load_answer_rules(file: str) -> list[Any]:
    try:
        rules = json.loads(read_file(file))
    except (ValueError, RecursionError) as error:
        raise click.BadParameter(f"invalid JSON: {error}", param_hint="--answers") from None
    if not isinstance(rules, list):
        raise click.BadParameter("expected a JSON list of rules", param_hint="--answers")
    return [normalize_answer_rule(rule) for rule in rules]


class _OrNone(click.ParamType[object]):
    """Wrap a parameter type so that it also accepts `none`, which clears the setting."""

    def __init__(self, inner: click.ParamType[Any]) -> None:
        self.inner = inner
        self.name = f"{inner.name}|none"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> object:
        """Return the converted value, or `CLEARED` for `none`."""
        if value is CLEARED or str(value).strip().lower() == "none":
            return CLEARED
        if isinstance(self.inner, click.IntRange) and not str(value).strip().lstrip("+-").isdigit():
            self.fail(f"{value!r} is neither a number nor none", param, ctx)
        return self.inner.convert(value, param, ctx)

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str:
        """Return the placeholder shown in help output."""
        if isinstance(self.inner, click.IntRange):
            return "N|none"
        return f"{self.inner.get_metavar(param, ctx) or self.inner.name.upper()}|none"


CLEARED = sentinel("CLEARED")


@workspace.command()
@click.argument("workspace")
@click.option("--weight", type=click.IntRange(1), help="Relative share of capacity under load. New workspaces have 1.")
@click.option("--max-active-runs", type=_OrNone(click.IntRange(1)), help="Maximum number of concurrent runs.")
@click.option("--max-queued-runs", type=_OrNone(click.IntRange(1)), help="Maximum number of queued runs.")
@click.option("--rate", "runs_per_minute", type=_OrNone(click.IntRange(1)), help="Maximum runs submitted per minute.")
@click.option(
    "--burst",
    "runs_burst",
    type=_OrNone(click.IntRange(1)),
    help="Maximum runs submitted in a burst. If unset, equal to --rate.",
)
@click.option(
    "--recovery-strategy",
    type=_OrNone(Choice(STRATEGIES)),
    help="Action if a run's worker is lost. If unset, the deployment's setting applies.",
)
@click.option(
    "--recovery-max-attempts",
    type=_OrNone(click.IntRange(0, 1_000)),
    help="Maximum requeues after losing a worker. If unset, the deployment's setting applies.",
)
@click.option(
    "--idle-session-days",
    type=_OrNone(click.IntRange(1, 36_500)),
    help="Close sessions after this many days without a run, even if they have files.",
)
@click.option(
    "--answers",
    type=_OrNone(INPUT_FILE),
    metavar="FILE|-|none",
    help="JSON list of rules that answer agents' questions. Pass none to remove the rules.",
)
@click.option(
    "--worktree",
    type=_OrNone(WORKTREE),
    help="Give sessions without a working directory a git worktree of this repository.",
)
@click.option(
    "--allow-host",
    "allowed_hosts",
    multiple=True,
    metavar="HOST|none|any",
    help="Replace the list of hosts that its sessions may reach at most. Repeatable. Pass any to remove the list.",
)
@json_option
@needs(Need.NEW_DATA)
@pass_connection
def update(connection: Connection, /, workspace: str, *, as_json: bool, **options: Any) -> None:
    """Update a workspace's limits, policies, automatic answers or default worktree."""
    file, hosts = options.pop("answers"), options.pop("allowed_hosts")
    if file not in (None, CLEARED):
        options["answers"] = _load_answer_rules(file)
    elif file is CLEARED:
        options["answers"] = CLEARED
    changes = {name: None if value is CLEARED else value for name, value in omit_unset(**options).items()}
    if hosts:
        changes["allowed_hosts"] = to_host_list(hosts)
    if not changes:
        raise click.UsageError("nothing to change: pass at least one option")
    connection.require_one_server()
    changed = connection.client.update_workspace(workspace, **changes)
    print_item(changed, as_json=as_json)


@workspace.command()
@click.argument("workspace", required=False)
@click.option("--reset", is_flag=True, help="Remove the current defaults first.")
@session_options()
@json_option
@pass_connection
def defaults(
    connection: Connection, /, workspace: str | None, *, session_spec: Spec, reset: bool, as_json: bool
) -> None:
    """Show or change the default options of new sessions.

    WORKSPACE defaults to the key's own. Options that are not given keep their values.
    """
    if session_spec or reset:
        connection.require_one_server()
    client = connection.client
    found = connection.get_workspace(workspace)
    if session_spec or reset:
        found = client.update_workspace(found, defaults=merge_specs({} if reset else found["defaults"], session_spec))
    print_item(found["defaults"], as_json=as_json)
    if named := {value["secret"] for value in session_spec.get("env", {}).values() if isinstance(value, dict)}:
        for name in sorted(named - {secret["name"] for secret in client.secrets(workspace=found)}):
            print_warning(
                f"no secret named {name} is stored, so new sessions will fail unless the workers have it; "
                f"run `oah secret set {name}`"
            )
