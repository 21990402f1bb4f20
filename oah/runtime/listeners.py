"""Bind the TCP sockets of a process's servers, on IPv4 or IPv6."""

import socket

from oah.errors import Unavailable


def bind_socket(host: str, port: int) -> socket.socket:
    """Return a bound socket that is not yet listening. `::` accepts both families. Raises OSError, OverflowError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # asyncio sets TCP_NODELAY only if the socket's protocol is explicit. Without it, each response waits 40 ms for
    # the client's delayed ACK, because headers and body are separate writes.
    bound = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if host == "::":
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        bound.bind((host, port))
    except BaseException:
        bound.close()
        raise
    return bound


def bind_server(host: str, port: int, *, setting: str, backlog: int | None = None) -> socket.socket:
    """Return a bound socket, which listens if it has a `backlog`. Raises Unavailable, naming the port's `setting`."""
    try:
        bound = bind_socket(host, port)
        if backlog is not None:
            bound.listen(backlog)
    except (OSError, OverflowError) as error:
        raise Unavailable(
            f"cannot listen on {format_address(host, port)}: {error}",
            code="address_taken",
            hint=f"use an address of this machine, and set {setting} to an unused port; 0 selects a free one",
        ) from error
    return bound


def format_address(host: str, port: int) -> str:
    """Return `HOST:PORT` as a URL has it."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
