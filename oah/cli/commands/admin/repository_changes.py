"""`oah repo set`: change some options of a stored repository and of its watch."""

import copy
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

import click

from oah.cli.display.output import emit_json, write_text
from oah.cli.errors import print_warning
from oah.cli.parsing.arguments import omit_unset
from oah.cli.parsing.spec_options import SESSION_OPTIONS, Spec, merge_specs
from oah.cli.server_access.connection import Connection, pass_connection
lazy from oah.cli.repositories.repository_entries import RepositoryEntries
lazy from oah.core import documents
lazy from oah.core.policy.repositories.manifest import Entry, list_changes, normalize, overlay, without
lazy from oah.core.specs.watch import WatchSpec

_RUN_LIMITS = {"max_cost": "max_cost_usd", "max_tokens": "max_tokens", "run_timeout": "timeout_seconds"}
_FIELD_NAMES = {"subdirectory": "directory", "timeout": "timeout_seconds", "reviews": "watch.reviews"}
"""The fields whose options have another name."""


def build_set_command(add: click.Command) -> click.Command:
    """Return the command, with the options of `oah repo add`."""
    options = [copy.copy(each) for each in add.params if isinstance(each, click.Option)]
    unset = click.Option(
        ["--unset"], metavar="FIELD", multiple=True, help="Remove a field, such as check or env.NAME. Repeatable."
    )
    params = [click.Argument(["name"]), click.Argument(["url"], required=False), unset, *options]
    return click.Command("set", callback=_set, params=params, help=_set.__doc__)


def collect_variables(fields: dict[str, Any]) -> dict[str, Any] | None:
    """Remove the values of --env and --env-secret from `fields`, and return the variables that they set."""
    secrets = {variable: {"secret": name} for variable, name in fields.pop("env_secrets")}
    return {**dict(fields.pop("env")), **secrets} or None


def print_webhook_url(watch: documents.Watch, api_url: str) -> None:
    """Print the address for the forge's webhook, if the watch has a secret for it."""
    if watch["webhook_path"]:
        click.echo(f"the forge can send its webhook to {api_url}{watch['webhook_path']}")


@pass_connection
def _set(
    connection: Connection, /, name: str, *, unset: tuple[str, ...], workspace: str | None, as_json: bool, **values: Any
) -> None:
    """Change the given options of a repository and of its watch, and keep all others.

    A repeatable option replaces its whole list, but variables are changed one by one. Session options and run limits
    belong to the watch. `oah repo export` shows the names for --unset.
    """
    entries = RepositoryEntries(connection.client, workspace)
    before = remaining = entries.read(name)
    has_new_webhook = bool(values["webhook_secret"])
    given = _collect_changes(values, before)
    if not (given or unset):
        raise click.UsageError("nothing to change: pass at least one option")
    for path in unset:
        reduced = without(remaining, path) or without(remaining, _FIELD_NAMES.get(path, path.replace("-", "_")))
        if reduced is None or path == "url":
            raise click.BadParameter(f"{name} has no optional field {path}", param_hint="--unset")
        remaining = reduced
    warnings = entries.store(name, before, normalize(overlay(remaining, given)))
    stored = entries.read_all()
    changes = list_changes(before, stored[name])
    entries.warn_of_mistakes([given], stored)
    if as_json:
        emit_json({"name": name, "changes": list(map(asdict, changes)), "warnings": warnings})
        return
    lines = [f"  {line}\n" for change in changes for line in change.format()]
    write_text(f"{name}: {'updated' if changes else 'unchanged'}\n{''.join(lines)}")
    if has_new_webhook:
        watches = {each["repository"]: each for each in connection.client.watches(workspace=workspace)}
        print_webhook_url(watches[name], connection.url)
    for warning in warnings:
        print_warning(warning)


def _collect_changes(values: dict[str, Any], current: Entry) -> Entry:
    """Convert the command-line options in `values` to a repository entry that has only the fields to change.

    `current` is the stored entry. Raises click.UsageError if watch options are given for an unwatched repository.
    """
    specs = (each.to_spec(values.pop(each.parameter)) for each in SESSION_OPTIONS if each.parameter in values)
    session = merge_specs(*specs)
    watched, approvals, env = values.pop("watch"), values.pop("approvals"), collect_variables(values)
    values["users"] = tuple(each.removeprefix("@") for each in values["users"])
    values["known_hosts"] = values["known_hosts"] and values["known_hosts"].read(1 << 20)
    given = {
        name: list(value) if isinstance(value, tuple) else value
        for name, value in values.items()
        if value is not None and value is not False and value != ()
    }
    given |= omit_unset(env=env, pool=_take_pool(session, current))
    run = {field: given.pop(name) for name, field in _RUN_LIMITS.items() if name in given}
    watch = {name: given.pop(name) for name in WatchSpec.model_fields if name in given}
    watch |= omit_unset(session=session or None, run=run or None, approvals=approvals)
    if watch and (watched is False or not (watched or "watch" in current)):
        raise click.UsageError("the repository is not watched: --reviews, run limits and session options need --watch")
    return given | omit_unset(watch=watch or watched)


def _take_pool(session: Spec, current: Mapping[str, Any]) -> str | None:
    """Return the pool in the `session` options, which becomes the repository's pool.

    It is removed from those options, unless the watch has a pool of its own that it must replace.
    """
    has_own = "pool" in current.get("watch", {}).get("session", {})
    pool: str | None = session.get("pool") if has_own else session.pop("pool", None)
    return pool
