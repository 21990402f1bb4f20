"""The root command and the entry points of the console scripts.

Commands import the client, settings and adapters only when they run, to keep `oah --help` and completion fast.
"""

import os
import sys
from types import ModuleType
from typing import cast

import click

from oah import __version__
from oah.cli.command_summaries import COMMAND_SUMMARIES
from oah.cli.command_tree import LazyCommands
from oah.cli.conventions import local_option
from oah.cli.display.colour import choose_colour
from oah.cli.errors import OneLineErrors
from oah.cli.parsing.env_options import env_file_option, platform_env_option
from oah.cli.parsing.near_misses import AdvisingGroup
from oah.cli.server_access.connection import Connection, is_inside_run
from oah.cli.unnamed_settings import warn_of_unnamed_file
from oah.runtime.gc_tuning import tune_gc_for_command
from oah.runtime.run_variables import read_run_variables
lazy from oah.cli.commands.start.private_server import start_for_command
lazy from oah.client import Client


class Root(OneLineErrors, AdvisingGroup):
    """The `oah` command."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Keep the command line, so that an error can suggest it for each server."""
        ctx.ensure_object(Connection).arguments = tuple(args)
        return super().parse_args(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by task."""
        width = max(len(name) for summaries in COMMAND_SUMMARIES.values() for name in summaries)
        for title, summaries in COMMAND_SUMMARIES.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), summary) for name, summary in summaries.items()])


@click.group(
    cls=Root,
    commands=LazyCommands(),
    params=[local_option(), env_file_option(), platform_env_option()],
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(__version__, prog_name="oah")
@click.option("--url", help="URL of the API. Default: OAH_API_URL.")
@click.pass_context
def oah(ctx: click.Context, /, *, url: str | None) -> None:
    """Queue and run CLI agents on a pool of workers.

    \b
    Run a coding agent in the current directory, without a server:
      oah exec 'Add a --verbose flag'

    To use a server, connect with `oah login URL`, or set OAH_API_URL and OAH_API_KEY. On a machine running
    `oah up`, the key is read from the data directory.

    Exit codes: 0 success, 1 operation failed, 2 invalid input, 3 not found, 4 conflict or refused, 5 server
    unavailable.
    """
    ctx.color = choose_colour()
    if not is_inside_run():
        warn_of_unnamed_file()
    connection = ctx.ensure_object(Connection)
    connection.override_url(url)
    connection.start_private_server = _start_private_server


def _start_private_server(connection: Connection) -> Client | None:
    return start_for_command(connection)


@oah.command()
def version() -> None:
    """Print the version."""
    click.echo(__version__)


def _run_subcommand(group_name: str, name: str, *, prog_name: str) -> None:
    """Run a subcommand as a program of its own."""
    group = oah.commands[group_name]
    assert isinstance(group, click.Group)
    group.commands[name].main(prog_name=prog_name)


def main() -> None:
    """Run the `oah` console script."""
    tune_gc_for_command()
    # httpx loads its own optional command, and with it rich and pygments, unless that import fails.
    sys.modules.setdefault("httpx._main", cast("ModuleType", None))
    os.environ.update(read_run_variables(os.environ))
    oah.main(prog_name="oah")


def api() -> None:
    """Run the `oah-api` console script."""
    oah.commands["api"].main(prog_name="oah-api")


def worker() -> None:
    """Run the `oah-worker` console script."""
    _run_subcommand("worker", "run", prog_name="oah-worker")


def controller() -> None:
    """Run the `oah-controller` console script."""
    _run_subcommand("controller", "run", prog_name="oah-controller")


def gateway() -> None:
    """Run the `oah-gateway` console script."""
    _run_subcommand("gateway", "run", prog_name="oah-gateway")


def relay() -> None:
    """Run the `oah-relay` console script."""
    _run_subcommand("bus", "relay", prog_name="oah-relay")
