"""Commands for sending messages to a session's agent and waking it."""

import contextlib
from collections.abc import Sequence
from typing import Any

import click

from oah.cli.display.output import Column, emit_json, field, format_age, json_option, print_list
from oah.cli.errors import print_warning
from oah.cli.parsing.arguments import DURATION, limit_option, omit_unset, read_text
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.errors import OahError
lazy from oah.adapters.agents.profiles import load_profiles
lazy from oah.core import documents

_MESSAGE_COLUMNS: Sequence[Column[documents.AgentMessage]] = (
    ("MESSAGE", field("id")),
    ("SEQ", field("seq")),
    ("MODE", field("mode")),
    ("STATE", field("state")),
    ("OUTCOME", field("outcome")),
    ("TRIES", field("attempts")),
    ("FROM", lambda item: item["sender"]["session_id"] or item["sender"]["by"]),
    ("AGE", lambda item: format_age(item.get("created_at"))),
    ("REASON", field("reason")),
)


@click.command()
@click.argument("session_id", metavar="SESSION")
@click.argument("text", metavar="TEXT|-")
@click.option("--steer", "mode", flag_value="steer", help="Deliver during the current turn, if there is one.")
@click.option("--run", "mode", flag_value="run", help="Deliver as a new run in the session.")
@click.option(
    "--priority",
    type=click.Choice(["normal", "urgent", "critical"]),
    help="Higher priorities are delivered first. Default: normal.",
)
@click.option("--ttl", type=DURATION, help="Time after which an undelivered message expires, such as 1h30m.")
@click.option("--delay", type=DURATION, help="Wait this long before delivering the message.")
@click.option("--callback", help="Webhook to notify when the message's state changes.")
@click.option("--idempotency-key", help="Key that makes a repeated send return the original message.")
@json_option
@needs(Need.WORKERS)
@pass_connection
def send(
    connection: Connection, /, session_id: str, *, text: str, mode: str | None, as_json: bool, **options: Any
) -> None:
    """Send a message to a session's agent.

    By default, it is delivered at the next turn boundary.
    """
    sent = connection.client.send_to_session(session_id, read_text(text), **omit_unset(mode=mode, **options))
    if mode != "run":
        _warn_if_undeliverable(connection, session_id)
    if as_json:
        emit_json(sent)
        return
    outcome = f" {sent['outcome']}" if sent["outcome"] else ""
    click.echo(f"{sent['id']} {sent['state']}{outcome}")


@click.command()
@click.argument("session_id", metavar="SESSION")
@click.option(
    "--state", type=click.Choice(["queued", "delivered", "acked", "expired", "dead"]), help="Filter by state."
)
@limit_option
@json_option
@pass_connection
def messages(connection: Connection, /, session_id: str, *, limit: int, as_json: bool, **options: Any) -> None:
    """List a session's messages, newest first."""
    found = connection.client.session_messages(session_id, limit=limit + 1, **omit_unset(**options))
    print_list(found, _MESSAGE_COLUMNS, as_json=as_json, limit=limit)


@click.command()
@click.argument("session_id", metavar="SESSION")
@json_option
@needs(Need.WORKERS)
@pass_connection
def wake(connection: Connection, /, session_id: str, *, as_json: bool) -> None:
    """Start a session's agent to deliver pending messages.

    Earlier wake failures are ignored.
    """
    woken = connection.client.wake_session(session_id)
    if as_json:
        emit_json(woken)
    elif woken["run_id"]:
        click.echo(f"{woken['run_id']} {woken['waiting']} waiting")
    else:
        click.echo(f"{session_id} not woken: {woken['why_not']}")


def _warn_if_undeliverable(connection: Connection, session_id: str) -> None:
    """Warn if this machine's profile of the agent refuses messages. The worker's profile has the final say."""
    with contextlib.suppress(OahError, OSError):  # The message has been sent, so the command must not fail now.
        agent = connection.client.session(session_id)["agent"]
        profile = load_profiles(connection.settings.data_dir / PROFILES_DIR).get(agent)
        if profile is not None and not profile.accepts_messages:
            print_warning(
                f"the {agent} agent does not accept messages, so this one will become a dead letter; "
                "use `oah run submit` to run the text"
            )
