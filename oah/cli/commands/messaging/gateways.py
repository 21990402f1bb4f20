"""`oah gateway`: run and check the NATS gateway."""

import json
import socket
import time
from typing import Any

import click

from oah.cli.commands.serve import gateway_run
from oah.cli.display.output import print_item
from oah.cli.parsing.arguments import ADDRESS, DURATION
from oah.cli.server_access.connection import is_local, load_client_settings, resolve_api_key
from oah.core.policy.isolation.egress import is_loopback
from oah.errors import Unavailable
lazy from oah.settings import Settings
lazy from oah.tls import create_client_context

_MAX_LINE_BYTES = 65_536


@click.group()
def gateway() -> None:
    """Run and check the NATS mailbox gateway."""


gateway.add_command(gateway_run)


@gateway.command()
@click.option("--at", type=ADDRESS, help="Gateway address or nats:// URL. Default: from the settings.")
@click.option("--timeout", type=DURATION, default=3.0, show_default=True, help="Connection timeout.")
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def check(*, at: tuple[str | None, int | None] | None, timeout: float, as_json: bool) -> None:
    """Check that a gateway accepts connections.

    Connects as a NATS client with the configured token or user. If a gateway on this machine then asks for a key, the
    command sends the one for the local API.
    """
    settings = load_client_settings()
    host, port = at or (None, None)
    host, port = host or settings.gateway.host, port or settings.gateway_listens_at
    try:
        found = _connect(host, port, settings, timeout)
    except (OSError, ValueError) as error:
        raise Unavailable(f"cannot connect to a gateway at {host}:{port}: {error}", hint="oah gateway run") from error
    print_item(found, as_json=as_json)


def _connect(host: str, port: int, settings: Settings, timeout: float) -> dict[str, Any]:
    section, credentials = settings.gateway, {}
    if section.token is not None:
        credentials["auth_token"] = section.token.get_secret_value()
    elif section.user is not None:
        credentials["user"] = section.user
        credentials["pass"] = section.password.get_secret_value() if section.password else ""
    try:
        return _handshake(host, port, settings, timeout, credentials)
    except ValueError:
        is_own = not credentials and is_loopback(host) and is_local(settings.api_url)
        if not (is_own and (key := resolve_api_key(settings, settings.api_url))):
            raise
        return _handshake(host, port, settings, timeout, {"auth_token": key})


def _handshake(host: str, port: int, settings: Settings, timeout: float, credentials: dict[str, str]) -> dict[str, Any]:
    """Perform the NATS INFO, CONNECT, PING and PONG exchange. Raises `OSError` or `ValueError`."""
    section = settings.gateway
    options = {"verbose": False, "pedantic": False, "lang": "oah", "version": "1", **credentials}
    with socket.create_connection((host, port), timeout) as plain:
        info = json.loads(_read_line(plain).removeprefix(b"INFO "))
        sock = plain
        if info.get("tls_required"):
            sock = create_client_context(section.tls_certificate).wrap_socket(plain, server_hostname=host)
        started_at = time.monotonic()
        sock.sendall(b"CONNECT " + json.dumps(options).encode() + b"\r\nPING\r\n")
        reply = _read_line(sock)
        elapsed = time.monotonic() - started_at
    if reply != b"PONG":
        raise ValueError(reply.decode("utf-8", "replace"))
    return {"address": f"{host}:{port}", "answers": True, "milliseconds": round(elapsed * 1000, 1), "info": info}


def _read_line(sock: socket.socket) -> bytes:
    found = b""
    while not found.endswith(b"\r\n"):
        piece = sock.recv(1)
        if not piece or len(found) > _MAX_LINE_BYTES:
            raise ValueError(
                "the server did not send a NATS greeting" if not found else found.decode("utf-8", "replace")
            )
        found += piece
    return found[:-2]
