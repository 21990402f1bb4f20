"""The command tree and the entry points of the five console scripts.

Commands import the client, settings and adapters only when they run, to keep `oah --help` and completion fast.
"""

from __future__ import annotations

import click

from oah import __version__
from oah.cli.agents import agent
from oah.cli.audit_trail import audit
from oah.cli.completion import completion
from oah.cli.configuration import config
from oah.cli.connection import Connection
from oah.cli.controllers import controller as controller_group
from oah.cli.database import db
from oah.cli.dead_letters import dead_letter, quarantine
from oah.cli.doctor import doctor
from oah.cli.failures import OneLineErrors
from oah.cli.gateways import gateway as gateway_group
from oah.cli.jobs import job
from oah.cli.keys import key
from oah.cli.mailbox import mailbox
from oah.cli.message import message
from oah.cli.pauses import cap, pause, pauses, resume
from oah.cli.pools import pool
from oah.cli.processes import api_run, controller_run, gateway_run, worker_run
from oah.cli.queue import queue
from oah.cli.recovery import recovery
from oah.cli.requeue import requeue
from oah.cli.rollouts import rollout
from oah.cli.runs import run
from oah.cli.schedules import schedule
from oah.cli.sessions import session
from oah.cli.top import top
from oah.cli.up import up
from oah.cli.webhooks import webhook
from oah.cli.workers import worker as worker_group
from oah.cli.workspaces import workspace


class Root(OneLineErrors, click.Group):
    """The ``oah`` command."""


@click.group(cls=Root, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.version_option(__version__, prog_name="oah")
@click.option("--url", help="Address of the API; OAH_API_URL when left out.")
@click.pass_context
def oah(ctx: click.Context, /, *, url: str | None) -> None:
    """Queue and run CLI agents on a pool of workers.

    Set the API address with OAH_API_URL and the key with OAH_API_KEY. On a machine running `oah up`, the key is read
    from the data directory.

    Exit codes: 0 success, 1 operation failed, 2 invalid input, 3 not found, 4 conflict or refused, 5 server
    unavailable.
    """
    ctx.ensure_object(Connection).override_url(url)


@click.command()
def version() -> None:
    """Print the version."""
    click.echo(__version__)


for command in (
    up,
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
    recovery,
    controller_group,
    gateway_group,
    workspace,
    key,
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
