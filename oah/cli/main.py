"""The command tree and the entry points of the console scripts.

Commands import the client, settings and adapters only when they run, to keep `oah --help` and completion fast.
"""

from __future__ import annotations

import click

from oah import __version__
from oah.cli.commands.admin.audit import audit
from oah.cli.commands.admin.blobs import blobs
from oah.cli.commands.admin.controllers import controller as controller_group
from oah.cli.commands.admin.database import db
from oah.cli.commands.admin.keys import key
from oah.cli.commands.admin.repositories import repo
from oah.cli.commands.admin.secrets import secret
from oah.cli.commands.admin.workspaces import workspace
from oah.cli.commands.completion import completion
from oah.cli.commands.failures.dead_letters import dead_letter, quarantine
from oah.cli.commands.failures.jobs import job
from oah.cli.commands.failures.recovery import recovery
from oah.cli.commands.failures.requeue import requeue
from oah.cli.commands.fleet.pauses import cap, pause, pauses, resume
from oah.cli.commands.fleet.pools import pool
from oah.cli.commands.fleet.queue import queue
from oah.cli.commands.fleet.rollouts import rollout
from oah.cli.commands.fleet.workers import worker as worker_group
from oah.cli.commands.messaging.bus import bus, relay_run
from oah.cli.commands.messaging.gateways import gateway as gateway_group
from oah.cli.commands.messaging.mailboxes import mailbox
from oah.cli.commands.messaging.messages import message
from oah.cli.commands.messaging.webhooks import webhook
from oah.cli.commands.serve import api_run, controller_run, gateway_run, worker_run
from oah.cli.commands.start.console import console
from oah.cli.commands.start.execute import execute
from oah.cli.commands.start.login import login, logout
from oah.cli.commands.start.private_server import start_for_command
from oah.cli.commands.start.top import top
from oah.cli.commands.start.up import up
from oah.cli.commands.work.agents import agent
from oah.cli.commands.work.runs import run
from oah.cli.commands.work.schedules import schedule
from oah.cli.commands.work.sessions import session
from oah.cli.commands.work.usage import usage
from oah.cli.configuration import config
from oah.cli.connection import Connection
from oah.cli.conventions import apply_conventions
from oah.cli.doctor.command import doctor
from oah.cli.environment import env_file_option
from oah.cli.errors import OneLineErrors

COMMAND_GROUPS = {
    "Get started": "up login logout exec console doctor top",
    "Run agents": "session run agent schedule usage",
    "Messages and events": "mailbox message webhook bus gateway",
    "Handle failures": "requeue recovery quarantine dead-letter job",
    "Operate the fleet": "worker pool rollout queue pause resume pauses cap",
    "Administer": "workspace key secret repo audit config db blobs api controller",
}
"""Sections of `oah --help`. Commands that are not listed appear under "Other"."""


class Root(OneLineErrors, click.Group):
    """The `oah` command."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by task."""
        summaries = {name: each.get_short_help_str() for name, each in self.commands.items() if not each.hidden}
        width = max(map(len, summaries))
        for title, names in {**COMMAND_GROUPS, "Other": " ".join(summaries)}.items():
            with formatter.section(title):
                formatter.write_dl(
                    [(name.ljust(width), summaries.pop(name)) for name in names.split() if name in summaries]
                )


@click.group(
    cls=Root,
    params=[env_file_option()],
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(__version__, prog_name="oah")
@click.option("--url", help="URL of the API. Default: OAH_API_URL.")
@click.pass_context
def oah(ctx: click.Context, /, *, url: str | None) -> None:
    """Queue and run CLI agents on a pool of workers.

    Connect with `oah login URL`, or set OAH_API_URL and OAH_API_KEY. On a machine running `oah up`, the key is read
    from the data directory.

    Exit codes: 0 success, 1 operation failed, 2 invalid input, 3 not found, 4 conflict or refused, 5 server
    unavailable.
    """
    connection = ctx.ensure_object(Connection)
    connection.override_url(url)
    connection.start_private_server = start_for_command


@click.command()
def version() -> None:
    """Print the version."""
    click.echo(__version__)


for command in (
    up,
    login,
    logout,
    execute,
    console,
    usage,
    session,
    run,
    requeue,
    worker_group,
    rollout,
    pool,
    queue,
    pause,
    resume,
    pauses,
    cap,
    dead_letter,
    quarantine,
    job,
    audit,
    blobs,
    recovery,
    controller_group,
    gateway_group,
    bus,
    workspace,
    key,
    secret,
    repo,
    webhook,
    schedule,
    mailbox,
    message,
    agent,
    db,
    doctor,
    top,
    config,
    completion,
    version,
    api_run,
):
    oah.add_command(command)
apply_conventions(oah)


def main() -> None:
    """Run the `oah` console script."""
    oah.main(prog_name="oah")


def api() -> None:
    """Run the `oah-api` console script."""
    api_run.main(prog_name="oah-api")


def worker() -> None:
    """Run the `oah-worker` console script."""
    worker_run.main(prog_name="oah-worker")


def controller() -> None:
    """Run the `oah-controller` console script."""
    controller_run.main(prog_name="oah-controller")


def gateway() -> None:
    """Run the `oah-gateway` console script."""
    gateway_run.main(prog_name="oah-gateway")


def relay() -> None:
    """Run the `oah-relay` console script."""
    relay_run.main(prog_name="oah-relay")
