"""`oah mailbox` and `oah message`: manage mailboxes, and send, receive and trace messages."""

import base64
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from oah.cli.display.confirmation import confirm, warn_of_unlisted
from oah.cli.display.output import (
    Column,
    emit_json,
    field,
    format_age,
    format_cell,
    json_option,
    print_item,
    print_list,
    print_reply,
)
from oah.cli.errors import Exit
from oah.cli.parsing.arguments import (
    DURATION,
    MAX_FILE_BYTES,
    PAIR,
    limit_option,
    omit_unset,
    read_bytes,
    workspace_option,
)
from oah.cli.server_access.connection import Connection, pass_connection
lazy from oah.client.mailboxes import Message
lazy from oah.core import documents

PRIORITIES = ("normal", "urgent", "critical")
_COLUMNS: Sequence[Column[documents.Mailbox]] = (
    ("MAILBOX", field("address")),
    ("PUBLIC", field("public")),
    ("MESSAGES", field("messages")),
    ("EXPIRES", field("expires_at")),
    ("DESCRIPTION", field("description")),
    ("AGE", lambda item: format_age(item.get("created_at"))),
)
_MESSAGE_COLUMNS: Sequence[Column[documents.MessageSummary]] = (
    ("SEQ", field("seq")),
    ("PRIORITY", field("priority")),
    ("SIZE", field("size")),
    ("SENDER", field("sender")),
    ("KEY", field("key")),
    ("TAGS", field("tags")),
    ("EXPIRES", field("expires_at")),
    ("AGE", lambda item: format_age(item.get("sent_at"))),
)

group_option = click.option(
    "--group", default="default", show_default=True, help="Queue group. Each message goes to one member of the group."
)
output_option = click.option(
    "-o", "--output", type=click.Path(dir_okay=False, path_type=Path), help="Write the payload into this file."
)


@click.group()
def mailbox() -> None:
    """Manage mailboxes and their messages."""


@mailbox.command()
@click.argument("address", required=False)
@click.option("--ttl", type=DURATION, help="Lifetime of the mailbox, such as 90m. Default: 24h.")
@click.option("--description", help="Description of the mailbox's purpose.")
@click.option(
    "--auto-ack",
    is_flag=True,
    default=None,
    help="Acknowledge a message once it is written to a NATS queue subscriber.",
)
@workspace_option
@json_option
@pass_connection
def create(connection: Connection, /, address: str | None, *, as_json: bool, **options: Any) -> None:
    """Create a mailbox and print its address.

    With ADDRESS, the mailbox is public and appears in listings. Otherwise it gets a secret address, which is enough to
    read from and send to it. An existing mailbox is left unchanged.
    """
    created = connection.client.create_mailbox(address, **omit_unset(**options))
    if as_json:
        emit_json(created)
        return
    if not created["new"]:
        click.echo("the mailbox already exists and was not changed", err=True)
    click.echo(created["address"])


@mailbox.command("list")
@click.option("--private", is_flag=True, help="Include private and session mailboxes. Requires the operate scope.")
@workspace_option
@limit_option
@json_option
@pass_connection
def list_(connection: Connection, /, *, private: bool, workspace: str | None, limit: int, as_json: bool) -> None:
    """List public mailboxes by address."""
    found = connection.client.mailboxes(private=private, limit=limit + 1, **omit_unset(workspace=workspace))
    print_list(found, _COLUMNS, as_json=as_json, limit=limit)


@mailbox.command()
@click.argument("address")
@workspace_option
@json_option
@pass_connection
def show(connection: Connection, /, address: str, *, workspace: str | None, as_json: bool) -> None:
    """Show a mailbox."""
    print_item(connection.client.mailbox(address, **omit_unset(workspace=workspace)), as_json=as_json)


@mailbox.command()
@click.argument("address")
@click.argument("text", metavar="[TEXT|-]", type=click.UNPROCESSED, required=False)
@click.option("--file", "path", type=click.Path(exists=True, dir_okay=False, path_type=Path), help="Send this file.")
@click.option(
    "--priority", type=click.Choice(PRIORITIES), help="Higher priorities are delivered first. Default: normal."
)
@click.option("--ttl", type=DURATION, help="Time after which the message expires.")
@click.option("--delay", type=DURATION, help="Hide the message from readers for this long.")
@click.option("--key", help="Replace any earlier message that has this key.")
@click.option("--tag", "tags", multiple=True, help="Tag that readers can filter by. Repeatable.")
@click.option("--header", "headers", type=PAIR, multiple=True, help="Message header. Repeatable.")
@click.option(
    "--idempotency-key", help="Key that makes a repeated send return the original message. Default: generated."
)
@workspace_option
@json_option
@pass_connection
def send(
    connection: Connection,
    /,
    address: str,
    text: str | None,
    *,
    path: Path | None,
    headers: tuple[tuple[str, str], ...],
    as_json: bool,
    **options: Any,
) -> None:
    """Send a message to a mailbox.

    The payload is TEXT, a file, or standard input for -. Its bytes are sent unchanged.
    """
    if (text is None) == (path is None):
        raise click.UsageError("pass exactly one of TEXT, - for standard input, or --file")
    message_headers: dict[str, list[str]] = {}
    for name, value in headers:
        message_headers.setdefault(name, []).append(value)
    sent = connection.client.send_message(
        address, _read_payload(text, path), **omit_unset(headers=message_headers, **options)
    )
    if as_json:
        emit_json(sent)
    elif sent["seq"] is None:
        click.echo(f"{sent['id']} delayed")
    else:
        click.echo(f"{sent['id']} {sent['seq']}{' sent before' if sent['duplicate'] else ''}")


def _read_payload(text: str | None, path: Path | None) -> bytes:
    if path is not None or text == "-":
        return read_bytes(path or "-", limit=MAX_FILE_BYTES)
    return (text or "").encode("utf-8", "surrogateescape")  # Restore the argument's original bytes.


@mailbox.command()
@click.argument("address")
@click.argument("seq", type=click.IntRange(1), required=False)
@click.option("--key", help="Filter the list by key.")
@click.option("--tag", help="Filter the list by tag.")
@output_option
@limit_option
@workspace_option
@json_option
@pass_connection
def read(
    connection: Connection,
    /,
    address: str,
    seq: int | None,
    *,
    key: str | None,
    tag: str | None,
    output: Path | None,
    limit: int,
    workspace: str | None,
    as_json: bool,
) -> None:
    """Read messages without consuming them.

    Lists the messages in delivery order. With SEQ, prints that message's raw payload.
    """
    client = connection.client
    if seq is None:
        if output is not None:
            raise click.UsageError("--output needs a SEQ")
        found = client.messages(address, limit=limit + 1, **omit_unset(key=key, tag=tag, workspace=workspace))
        print_list(found, _MESSAGE_COLUMNS, as_json=as_json, limit=limit)
        return
    _write_message(client.message(address, seq, **omit_unset(workspace=workspace)), output, as_json=as_json)


@mailbox.command()
@click.argument("address")
@group_option
@click.option("--wait", type=DURATION, default=0.0, help="How long to wait for a message. Default: return immediately.")
@click.option("--ack", is_flag=True, help="Acknowledge the message after printing it.")
@output_option
@workspace_option
@json_option
@pass_connection
@click.pass_context
def receive(
    ctx: click.Context,
    connection: Connection,
    /,
    address: str,
    *,
    group: str,
    wait: float,
    ack: bool,
    output: Path | None,
    workspace: str | None,
    as_json: bool,
) -> None:
    """Lease a group's next message and print its payload.

    The lease ID goes to standard error. Acknowledge it with `oah mailbox ack LEASE` or --ack before it expires, or the
    message is redelivered. Exits with 1 if no message is available.
    """
    client, scope = connection.client, omit_unset(workspace=workspace)
    found = client.receive_messages(address, group=group, wait=wait, **scope)
    if not found:
        if as_json:
            emit_json({"items": []})
        click.echo("no message is available", err=True)
        ctx.exit(Exit.FAILED)
    [message] = found
    if not ack:
        click.echo(f"lease {message['lease_id']}", err=True)
    if as_json:
        emit_json({"items": [_message_document(message)]})
    else:
        _write_message(message, output, as_json=False)
    if ack:
        client.ack_message(message["lease_id"])


@mailbox.command()
@click.argument("address")
@click.option(
    "--priority", "priorities", type=click.Choice(PRIORITIES), multiple=True, help="Filter by priority. Repeatable."
)
@click.option("--after", metavar="POSITION", help="Resume after this message position, as printed by --json.")
@click.option("--timeout", type=DURATION, help="Stop watching after this long.")
@workspace_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@pass_connection
def watch(
    connection: Connection,
    /,
    address: str,
    *,
    priorities: Sequence[str],
    after: str | None,
    timeout: float | None,
    workspace: str | None,
    as_json: bool,
) -> None:
    """Print existing messages and follow new ones.

    Every watcher gets every message. Stops when the mailbox expires or is deleted.
    """
    options = omit_unset(priorities=list(priorities) or None, after=after, timeout=timeout, workspace=workspace)
    client = connection.client
    client.mailbox(address, **omit_unset(workspace=workspace))  # Report errors before the timeout can hide them.
    try:
        for message in client.subscribe(address, **options):
            if as_json:
                emit_json(_message_document(message), indent=None)
            else:
                click.echo(
                    f"{message['seq']} {message['priority']}: {format_cell(_decode_payload(message['payload']))}"
                )
    except TimeoutError:
        return
    click.echo("the mailbox expired or was deleted", err=True)


@mailbox.command()
@click.argument("lease")
@json_option
@pass_connection
def ack(connection: Connection, /, lease: str, *, as_json: bool) -> None:
    """Acknowledge a leased message.

    Exits with 3 or 4 if the lease has ended, in which case another member may have the message.
    """
    _print_result(connection.client.ack_message(lease), f"{lease} acknowledged", as_json=as_json)


@mailbox.command()
@click.argument("lease")
@click.option("--delay", type=DURATION, help="Delay before redelivery. Default: none.")
@json_option
@pass_connection
def nack(connection: Connection, /, lease: str, *, delay: float | None, as_json: bool) -> None:
    """Return a leased message to its group."""
    _print_result(
        connection.client.nack_message(lease, **omit_unset(delay=delay)),
        f"{lease} returned to the group",
        as_json=as_json,
    )


@mailbox.command()
@click.argument("address")
@click.argument("seq", type=click.IntRange(1), required=False)
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@workspace_option
@json_option
@pass_connection
@click.pass_context
def delete(
    ctx: click.Context,
    connection: Connection,
    /,
    address: str,
    seq: int | None,
    *,
    yes: bool,
    workspace: str | None,
    as_json: bool,
) -> None:
    """Delete a message or a mailbox.

    Without SEQ, deletes the mailbox after confirmation. Exits with 3 if the target does not exist.
    """
    client, scope = connection.client, omit_unset(workspace=workspace)
    if seq is not None:
        deleted = client.delete_message(address, seq, **scope)
    else:
        if not yes:
            shown = client.mailbox(address, **scope)
            confirm(f"delete {address} and its {shown['messages']} message(s)?", abort=True)
            scope["sent_until"] = shown.get("counted_at")
        deleted = client.delete_mailbox(address, **scope)
    subject = address if seq is None else f"{address} {seq}"
    _print_result({"deleted": deleted}, f"{subject} {'deleted' if deleted else 'does not exist'}", as_json=as_json)
    if not deleted:
        ctx.exit(Exit.NOT_FOUND)


@mailbox.command()
@click.argument("address")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@workspace_option
@json_option
@pass_connection
def purge(connection: Connection, /, address: str, *, yes: bool, workspace: str | None, as_json: bool) -> None:
    """Delete all messages but keep the mailbox."""
    client, scope = connection.client, omit_unset(workspace=workspace)
    if yes:
        deleted = client.purge_mailbox(address, **scope)
    else:
        shown = client.mailbox(address, **scope)
        confirm(f"delete {shown['messages']} message(s) of {address}?", abort=True)
        deleted = client.purge_mailbox(address, sent_until=shown.get("counted_at"), **scope)
        warn_of_unlisted(client.mailbox(address, **scope)["messages"], "message")
    _print_result({"deleted": deleted}, f"{deleted} message(s) deleted", as_json=as_json)


def _print_result(document: Mapping[str, object], words: str, *, as_json: bool) -> None:
    if as_json:
        emit_json(document)
    else:
        click.echo(words)


def _write_message(message: Message, output: Path | None, *, as_json: bool) -> None:
    """Write a message to the output file or stdout."""
    if output is not None:
        output.write_bytes(message["payload"])
    if as_json:
        emit_json(_message_document(message))
    elif output is None:
        print_reply(message["payload"])


def _message_document(message: Message) -> dict[str, object]:
    """Convert a message for JSON output, with its payload as UTF-8 text or base64."""
    payload: bytes = message["payload"]
    rest = {name: value for name, value in message.items() if name != "payload"}
    try:
        return {**rest, "payload": payload.decode("utf-8")}
    except UnicodeDecodeError:
        return {**rest, "payload_base64": base64.b64encode(payload).decode()}


def _decode_payload(payload: bytes) -> str:
    return payload.decode("utf-8", "replace")
