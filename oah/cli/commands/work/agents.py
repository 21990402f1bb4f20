"""`oah agent`: list and check agent profiles."""

import dataclasses
import shutil
from datetime import timedelta
from pathlib import Path
from typing import Any

import click

from oah.cli.display.output import emit_json, field, format_cell, json_option, print_list, print_table
from oah.cli.errors import Exit, print_warning
from oah.cli.parsing.arguments import DURATION, PAIR, read_bytes
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.core.parsing.names import did_you_mean
from oah.errors import InvalidRequest, NotFound
lazy from oah.adapters.agents.profiles import describe_name_clash, load_profiles, read_catalogue, read_profile
lazy from oah.adapters.agents.version_probe import VERSION_TIMEOUT, VersionProbe
lazy from oah.bootstrap.sessions.agent_check import AgentCheckOptions, run_agent_check
lazy from oah.bootstrap.sessions.agent_path import agent_path
lazy from oah.core.dialogue.config.profile import Profile


@click.group()
def agent() -> None:
    """List and check agent profiles."""


@agent.command("list")
@click.option("--here", is_flag=True, help="List this machine's profiles with their programs and versions.")
@json_option
@needs(Need.STATUS)
@pass_connection
def list_(connection: Connection, /, *, here: bool, as_json: bool) -> None:
    """List agents and how many workers serve each."""
    if here:
        _list_local_profiles(connection, as_json=as_json)
        return
    print_list(connection.client.agents(), (("AGENT", field("name")), ("WORKERS", field("workers"))), as_json=as_json)


@agent.command()
@click.argument("names", metavar="[NAME|FILE]...", nargs=-1)
@click.option("--converse", is_flag=True, help="Also run two turns. This calls the agent's model.")
@click.option(
    "--env",
    "env",
    multiple=True,
    type=PAIR,
    metavar="NAME=VALUE",
    help="Environment variable for the agent. Repeatable.",
)
@click.option(
    "--home",
    type=click.Path(file_okay=False, path_type=Path),
    help="HOME directory for the check. Default: a temporary directory.",
)
@click.option(
    "--timeout", type=DURATION, default=90.0, show_default=True, help="Timeout for startup and for each turn."
)
@json_option
@pass_connection
@click.pass_context
def check(
    ctx: click.Context,
    connection: Connection,
    /,
    names: tuple[str, ...],
    *,
    converse: bool,
    env: tuple[tuple[str, str], ...],
    home: Path | None,
    timeout: float,
    as_json: bool,
) -> None:
    """Check that agents can run on this machine.

    A FILE is validated as a profile but not started. For a NAME, the program is located, asked for its version, started
    in a new home and tested against a built-in mock model. With --env or --home, it is only started. With --converse,
    it runs two turns against its real model.

    Without arguments, all built-in profiles and those in agents.d are validated and their programs located. A missing
    program is then not a failure for a built-in profile.

    `adapter_mismatch` means that the program does not behave as its profile describes.
    """
    directory = connection.settings.data_dir / PROFILES_DIR
    files = [Path(name) for name in names if Path(name).is_file()]
    agent_names = [name for name in names if Path(name) not in files]
    items = [_check_profile_file(path) for path in files] if names else _check_installed_profiles(directory)
    reports = [
        _run_agent_check(connection, name, dict(env), home, converse=converse, timeout=timeout) for name in agent_names
    ]
    if as_json:
        emit_json({"items": [*items, *reports], "more": False})
    else:
        _print_results(items, reports)
    failed = any(item["fault"] and not item.get("shipped") for item in (*items, *reports))
    ctx.exit(Exit.FAILED if failed else Exit.DONE)


def _print_results(items: list[dict[str, Any]], reports: list[dict[str, Any]]) -> None:
    if items:
        columns = ("AGENT", "name"), ("KIND", "kind"), ("PROGRAM", "program"), ("FAULT", "fault"), ("SOURCE", "source")
        print_table(items, [(head, field(name)) for head, name in columns])
    for report in reports:
        turns = ", ".join(f"{turn['status']} in {turn['seconds']:g} s" for turn in report["turns"])
        fields = {
            "agent": report["profile"],
            "program": report["path"] or report["program"] or "(built in)",
            "version": f"{report['version'] or '-'}{' (unknown to the profile)' if report['warning'] else ''}",
            "ready": "-" if report["ready_seconds"] is None else f"after {report['ready_seconds']:g} s",
            "turns": turns or "-",
            "result": f"{report['fault']}: {report['reason']}" if report["fault"] else "ok",
        }
        for name, value in fields.items():
            click.echo(f"{name:8} {format_cell(value)}")
        if report["screen"]:
            click.echo("\n".join(f"  | {format_cell(line)}" for line in report["screen"].splitlines()))


def _run_agent_check(
    connection: Connection, name: str, env: dict[str, str], home: Path | None, *, converse: bool, timeout: float
) -> dict[str, Any]:
    settings = connection.settings
    profiles = _load_profiles(settings.data_dir / PROFILES_DIR)
    if name not in profiles:
        raise NotFound(
            f"unknown agent {name!r}{did_you_mean(name, profiles)}",
            code="unknown_agent",
            hint=f"known: {', '.join(sorted(profiles))}",
        )
    trial = AgentCheckOptions(
        path=agent_path(settings),
        env=env,
        home=home.resolve() if home is not None else None,
        converse=converse,
        timeout=timedelta(seconds=timeout),
    )
    return dataclasses.asdict(run_agent_check(profiles[name], trial))


def _list_local_profiles(connection: Connection, *, as_json: bool) -> None:
    settings = connection.settings
    profiles = _load_profiles(settings.data_dir / PROFILES_DIR)
    found = VersionProbe(agent_path(settings)).probe_all(profiles.values(), within=VERSION_TIMEOUT)
    items = [
        {
            "name": name,
            "kind": str(profile.kind),
            "program": found[name].path or found[name].program,
            "version": found[name].version,
            "known": None if found[name].version is None else found[name].mismatch is None,
            "fault": found[name].fault,
        }
        for name, profile in sorted(profiles.items())
    ]
    columns = ("AGENT", "name"), ("KIND", "kind"), ("PROGRAM", "program"), ("VERSION", "version"), ("KNOWN", "known")
    print_list(items, [(head, field(key)) for head, key in (*columns, ("FAULT", "fault"))], as_json=as_json)


def _check_installed_profiles(directory: Path) -> list[dict[str, Any]]:
    found = [{**_profile_document(profile), "shipped": True} for profile in load_profiles().values()]
    return found + [_check_profile_file(path) for path in sorted(directory.glob("*.toml"))]


def _load_profiles(directory: Path) -> dict[str, Profile]:
    catalogue = read_catalogue(directory)
    for warning in catalogue.warnings:
        print_warning(warning)
    return catalogue.profiles


def _check_profile_file(path: Path) -> dict[str, Any]:
    read_bytes(path)  # Refuse a file that is too large.
    try:
        profile = read_profile(path)
    except InvalidRequest as error:
        return {"name": path.stem, "kind": None, "program": None, "fault": str(error), "source": str(path)}
    if warning := describe_name_clash(profile, load_profiles()):
        print_warning(warning)
    return _profile_document(profile)


def _profile_document(profile: Profile) -> dict[str, Any]:
    """Describe a profile, reporting a fault if its program is not on the PATH."""
    program = profile.argv[0] if profile.argv else None
    missing = program is not None and not program.startswith("{") and shutil.which(program) is None
    return {
        "name": profile.name,
        "kind": str(profile.kind),
        "program": program,
        "fault": f"no program {program!r} on the PATH" if missing else None,
        "source": profile.source,
    }
