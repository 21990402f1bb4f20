"""`oah db`: migrate and prune the database.

These commands connect directly because the running API may be a different release.
"""

from __future__ import annotations

from collections.abc import Mapping

import click

from oah.cli.connection import load_client_settings
from oah.cli.direct import direct_store
from oah.cli.output import emit_json, json_option, print_item
from oah.core.parsing.masking import mask_url


@click.group()
def db() -> None:
    """Migrate and prune the database."""


@db.command()
@json_option
def upgrade(*, as_json: bool) -> None:
    """Migrate the schema to this release's version.

    Does nothing if the schema is up to date.
    """
    settings = load_client_settings()
    with direct_store(settings) as store:
        store.migrate()
        _print_database(settings.database, store.server_info(), as_json=as_json)


@db.command()
@json_option
def current(*, as_json: bool) -> None:
    """Show the current and required schema versions."""
    settings = load_client_settings()
    with direct_store(settings) as store:
        store.check()
        _print_database(settings.database, store.server_info(), as_json=as_json)


@db.command()
@click.option("--dry-run", is_flag=True, help="Count the expired records without deleting them.")
@json_option
def prune(*, dry_run: bool, as_json: bool) -> None:
    """Delete data that is past its retention period.

    The leader also does this continuously, using the `retention` settings. A dry run counts all data that is old
    enough, including some that may still be needed and would be kept.
    """
    from oah.bootstrap.retention import open_pruner

    settings = load_client_settings()
    with open_pruner(settings) as pruner:
        counts = pruner(dry_run=dry_run)
    if as_json:
        emit_json({"dry_run": dry_run, "pruned": {str(kind): count for kind, count in counts.items()}})
        return
    for kind, count in counts.items():
        click.echo(f"{kind}: {count}{' would be deleted' if dry_run else ''}")


@db.command()
@json_option
def hold(*, as_json: bool) -> None:
    """Pause all sessions with unfinished work, after a restore.

    Their runs may have executed since the backup. Run this before starting OAH. Then cancel the runs that must not
    repeat, and continue each session with `oah session resume`.
    """
    settings = load_client_settings()
    click.echo(f"database: {mask_url(settings.database)}", err=True)
    with direct_store(settings) as store:
        held = store.sessions.pause_unfinished()
    if as_json:
        emit_json({"items": [{"session_id": session_id, "run_ids": run_ids} for session_id, run_ids in held.items()]})
        return
    for session_id, run_ids in held.items():
        click.echo(" ".join([session_id, *run_ids]))
    click.echo(f"paused {len(held)} session(s)", err=True)


def _print_database(url: str, facts: Mapping[str, str], *, as_json: bool) -> None:
    # The oldest snapshot is usually a healthy transaction. `oah doctor` decides when to advise ending it.
    snapshot = [name for name in facts if name.startswith("snapshot_")]
    print_item({"url": mask_url(url), **facts}, as_json=as_json, skip=snapshot)
