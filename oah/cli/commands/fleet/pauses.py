"""Commands for pauses and concurrency caps: `oah pause`, `resume`, `pauses` and `cap`."""

import re
from collections.abc import Mapping, Sequence

import click

from oah.cli.display.output import Column, emit_json, field, format_age, json_option, print_list
from oah.cli.display.unknown_pool import is_unknown_pool
from oah.cli.server_access.connection import Connection, pass_connection
lazy from oah.core import documents

_KINDS = click.Choice(["workspace", "pool", "profile", "session", "all"])
_PAUSE_COLUMNS: Sequence[Column[documents.Pause]] = (
    ("KIND", field("kind")),
    ("NAME", field("name")),
    ("SINCE", lambda item: format_age(item.get("at"))),
    ("BY", field("by")),
    ("REASON", field("reason")),
)
_CAP_COLUMNS: Sequence[Column[documents.Cap]] = (
    ("KIND", field("kind")),
    ("NAME", field("name")),
    ("MAX ACTIVE", field("max_active_runs")),
    ("BY", field("by")),
    ("SET", lambda item: format_age(item.get("at"))),
)


def _validate_target(kind: str, name: str | None) -> None:
    if (kind == "all") == bool(name):
        raise click.UsageError(
            "'all' does not take a NAME" if name else f"missing {'ID' if kind == 'breaker' else 'NAME'} of the {kind}"
        )


def _warn_if_unknown(connection: Connection, pool: str) -> None:
    if is_unknown_pool(connection, pool):
        click.echo(f"warning: pool '{pool}' has no worker or autoscaler; check its name", err=True)


@click.command()
@click.argument("kind", metavar="KIND", type=_KINDS)
@click.argument("name", required=False)
@click.option("--reason", help="Explanation to show in the wait reason of affected runs.")
@json_option
@pass_connection
def pause(connection: Connection, /, kind: str, name: str | None, *, reason: str | None, as_json: bool) -> None:
    """Stop starting new runs.

    KIND is workspace, pool, profile, session or all. NAME is required except for all. Active runs continue.
    """
    _validate_target(kind, name)
    if kind == "session":
        if reason is not None:
            raise click.UsageError("--reason is not supported for sessions")
        result: Mapping[str, object] = connection.client.pause_session(name or "")
    else:
        result = connection.client.pause(kind, name, reason=reason)
    if kind == "pool":
        _warn_if_unknown(connection, name or "")
    _print_result(result, f"{kind} {name} paused" if name else "all paused", as_json=as_json)


@click.command()
@click.argument("kind", metavar="KIND", type=click.Choice([*_KINDS.choices, "breaker", "suspects"]))
@click.argument("name", required=False)
@json_option
@pass_connection
def resume(connection: Connection, /, kind: str, name: str | None, *, as_json: bool) -> None:
    """Start runs again after a pause.

    KIND and NAME are the same as for `oah pause`. `oah resume breaker ID` closes a circuit breaker.
    `oah resume suspects [POOL]` lets the recovered runs that are kept apart share workers again.
    """
    if kind == "suspects":
        released = connection.client.release_suspects(name)
        if name and not released["runs"]:
            _warn_if_unknown(connection, name)
        _print_result(released, f"{released['runs']} suspect(s) released", as_json=as_json)
        return
    _validate_target(kind, name)
    client = connection.client
    if kind == "breaker":
        _print_result(client.close_breaker(name or ""), f"breaker {name} closed", as_json=as_json)
        return
    result = client.resume_session(name or "") if kind == "session" else client.resume(kind, name)
    was_paused = result.get("was_paused", True)
    summary = "resumed" if was_paused else "was not paused"
    _print_result(result, f"{kind} {name} {summary}" if name else f"all {summary}", as_json=as_json)


@click.command()
@json_option
@pass_connection
def pauses(connection: Connection, /, *, as_json: bool) -> None:
    """List paused workspaces, pools and profiles.

    For paused sessions, use `oah session list`.
    """
    print_list(connection.client.pauses(), _PAUSE_COLUMNS, as_json=as_json)


@click.group()
def cap() -> None:
    """Manage limits on concurrent runs."""


@cap.command("list")
@json_option
@pass_connection
def list_(connection: Connection, /, *, as_json: bool) -> None:
    """List profile and global caps.

    For workspace caps, use `oah workspace list`.
    """
    print_list(connection.client.caps(), _CAP_COLUMNS, as_json=as_json)


@cap.command("set")
@click.argument("kind", metavar="KIND", type=click.Choice(["profile", "workspace", "all"]))
@click.argument("name_and_limit", metavar="[NAME] RUNS|none", nargs=-1)
@json_option
@pass_connection
def set_(connection: Connection, /, kind: str, name_and_limit: tuple[str, ...], *, as_json: bool) -> None:
    """Set or remove a limit on concurrent runs.

    KIND is profile, workspace or all. Examples: `oah cap set profile shell 20`, `oah cap set all 200`.
    """
    *names, word = name_and_limit or ("",)
    word = word.strip().lower()
    if len(names) != (kind != "all"):
        raise click.UsageError(
            "expected: oah cap set all RUNS" if kind == "all" else f"expected: oah cap set {kind} NAME RUNS"
        )
    if word != "none" and not (re.fullmatch(r"[0-9]{1,18}", word) and int(word) > 0):
        raise click.UsageError(f"{word!r} is not a valid limit: expected a positive integer or 'none'")
    limit = None if word == "none" else int(word)
    client = connection.client
    if kind == "workspace":
        result: Mapping[str, object] = client.update_workspace(names[0], max_active_runs=limit)
    else:
        result = client.set_cap(kind, names[0] if names else None, max_active_runs=limit)
    _print_result(
        result, f"{' '.join((kind, *names))}: {'no cap' if limit is None else f'{limit} at once'}", as_json=as_json
    )


def _print_result(document: Mapping[str, object], words: str, *, as_json: bool) -> None:
    if as_json:
        emit_json(document)
    else:
        click.echo(words)
