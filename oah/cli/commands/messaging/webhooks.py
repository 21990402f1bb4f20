"""`oah webhook`: manage webhooks and their deliveries."""

import time
from collections.abc import Sequence
from typing import Any

import click

from oah.cli.display.output import Column, emit_json, field, format_age, json_option, print_item, print_list
from oah.cli.parsing.arguments import DURATION, omit_unset, workspace_option
from oah.cli.server_access.connection import Connection, pass_connection
lazy from oah.core import documents


def _format_last_attempt(delivery: documents.WebhookDelivery) -> str:
    """Format the result of a delivery's latest attempt."""
    log = delivery.get("log") or [{}]
    entry = log[-1]
    return str(entry.get("error") or entry.get("status") or entry.get("outcome") or "")


_COLUMNS: Sequence[Column[documents.Webhook]] = (
    ("WEBHOOK", field("id")),
    ("URL", field("url")),
    ("EVENTS", field("events")),
    ("ACTIVE", field("active")),
    ("DISABLED BY", field("off_reason")),
    ("FAILURES", field("failures")),
    ("AGE", lambda item: format_age(item.get("created_at"))),
)
_DELIVERY_COLUMNS: Sequence[Column[documents.WebhookDelivery]] = (
    ("DELIVERY", field("id")),
    ("TYPE", field("type")),
    ("RUN", field("run_id")),
    ("STATE", field("state")),
    ("TRIES", field("tries")),
    ("LAST", _format_last_attempt),
    ("AGE", lambda item: format_age(item.get("created_at"))),
)
_POLL_SECONDS = 0.2
_secret_name_option = click.option("--secret-name", metavar="NAME", help="Sign with this stored secret instead.")
_reply_option = click.option(
    "--include-reply/--no-include-reply", default=None, help="Add the run's reply to the events that end a run."
)


@click.group()
def webhook() -> None:
    """Manage webhooks and their deliveries."""


@webhook.command()
@click.argument("url")
@click.option(
    "--event",
    "events",
    multiple=True,
    help='Event type or pattern, such as "run.*". Repeatable. Default: finished runs.',
)
@click.option("--description", help="Description of the webhook's purpose.")
@click.option("--timeout", type=DURATION, help="Timeout for each delivery attempt. Default: 10s.")
@click.option("--secret", help="Signing secret. Default: generated.")
@_secret_name_option
@_reply_option
@workspace_option
@json_option
@pass_connection
def create(connection: Connection, /, url: str, *, events: tuple[str, ...], as_json: bool, **options: Any) -> None:
    """Create a webhook and print its secret.

    The secret is shown only once. A stored secret is never shown.
    """
    created = connection.client.create_webhook(url, **omit_unset(events=events or None, **options))
    if as_json:
        emit_json(created)
        return
    click.echo(f"{created['id']} {created['url']}", err=True)
    if created["secret"]:
        click.echo(created["secret"])


@webhook.command("list")
@workspace_option
@json_option
@pass_connection
def list_(connection: Connection, /, *, workspace: str | None, as_json: bool) -> None:
    """List webhooks without their secrets."""
    print_list(connection.client.webhooks(**omit_unset(workspace=workspace)), _COLUMNS, as_json=as_json)


@webhook.command()
@click.argument("webhook_id", metavar="WEBHOOK")
@json_option
@pass_connection
def show(connection: Connection, /, webhook_id: str, *, as_json: bool) -> None:
    """Show a webhook."""
    print_item(connection.client.webhook(webhook_id), as_json=as_json)


@webhook.command()
@click.argument("webhook_id", metavar="WEBHOOK")
@click.option("--url", help="New receiver URL.")
@click.option("--event", "events", multiple=True, help="Replace the event types. Repeatable.")
@click.option("--description", help="Description of the webhook's purpose.")
@click.option("--timeout", type=DURATION, help="New timeout for each delivery attempt.")
@click.option("--secret", help="New signing secret.")
@_secret_name_option
@_reply_option
@click.option("--overlap", "secret_overlap_seconds", type=DURATION, help="Also sign with the old secret for this long.")
@click.option("--on/--off", "active", default=None, help="Enable or disable the webhook.")
@json_option
@pass_connection
def update(
    connection: Connection,
    /,
    webhook_id: str,
    *,
    events: tuple[str, ...],
    timeout: float | None,
    as_json: bool,
    **options: Any,
) -> None:
    """Update a webhook.

    Reactivating it resumes its pending deliveries.
    """
    changes = omit_unset(timeout_seconds=timeout, events=list(events) or None, **options)
    if not changes:
        raise click.UsageError("nothing to change: pass at least one option")
    print_item(connection.client.update_webhook(webhook_id, **changes), as_json=as_json)


@webhook.command()
@click.argument("webhook_id", metavar="WEBHOOK")
@json_option
@pass_connection
def delete(connection: Connection, /, webhook_id: str, *, as_json: bool) -> None:
    """Delete a webhook with its deliveries."""
    deleted = connection.client.delete_webhook(webhook_id)
    if as_json:
        emit_json(deleted)
    else:
        click.echo(f"{webhook_id} deleted")


@webhook.command()
@click.argument("webhook_id", metavar="WEBHOOK")
@click.option("--no-wait", is_flag=True, help="Do not wait for the delivery result.")
@json_option
@pass_connection
def test(connection: Connection, /, webhook_id: str, *, no_wait: bool, as_json: bool) -> None:
    """Send a test event and report the result.

    Exits with 1 if the event is not delivered.
    """
    client = connection.client
    delivery = client.test_webhook(webhook_id)
    wait_seconds = client.webhook(webhook_id)["timeout_seconds"] + 30
    deadline = time.monotonic() + wait_seconds
    while not no_wait and delivery["state"] == "pending" and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)
        delivery = client.webhook_delivery(webhook_id, delivery["id"])
    if as_json:
        emit_json(delivery)
    else:
        click.echo(f"{delivery['id']} {delivery['state']} {_format_last_attempt(delivery)}".rstrip())
    if not no_wait and delivery["state"] != "delivered":
        click.get_current_context().exit(1)


@webhook.command()
@click.argument("webhook_id", metavar="WEBHOOK")
@click.option("--state", type=click.Choice(("pending", "delivered", "failed")), help="Filter by state.")
@click.option("--limit", type=click.IntRange(1), default=50, show_default=True, help="Maximum number of items.")
@json_option
@pass_connection
def deliveries(connection: Connection, /, webhook_id: str, *, state: str | None, limit: int, as_json: bool) -> None:
    """List a webhook's deliveries, newest first."""
    found = connection.client.webhook_deliveries(webhook_id, limit=limit + 1, **omit_unset(state=state))
    print_list(found, _DELIVERY_COLUMNS, as_json=as_json, limit=limit)


@webhook.command()
@click.argument("webhook_id", metavar="WEBHOOK")
@click.argument("delivery_id", metavar="DELIVERY")
@json_option
@pass_connection
def redeliver(connection: Connection, /, webhook_id: str, delivery_id: str, *, as_json: bool) -> None:
    """Send a delivery again under the same ID."""
    delivery = connection.client.redeliver(webhook_id, delivery_id)
    if as_json:
        emit_json(delivery)
    else:
        click.echo(f"{delivery_id} {delivery['state']}")
