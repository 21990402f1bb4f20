"""Exchange JSON messages and descriptors with a fork server."""

import array
import json
import socket
import struct
from collections.abc import Mapping, Sequence
from typing import Any

HEAD = struct.Struct("!I")
"""Length prefix of each JSON message, in bytes."""


def send(channel: socket.socket, message: Mapping[str, Any], descriptors: Sequence[int] = ()) -> None:
    """Send a message, attaching the descriptors to its length prefix. Raises OSError if the peer has disconnected."""
    body = json.dumps(message).encode()
    if descriptors:
        socket.send_fds(channel, [HEAD.pack(len(body))], descriptors)
    else:
        channel.sendall(HEAD.pack(len(body)))
    channel.sendall(body)


def receive(channel: socket.socket) -> tuple[dict[str, Any], list[int]] | None:
    """Return the next message and its descriptors, or None at EOF."""
    width = array.array("i").itemsize
    head, extra, _, _ = channel.recvmsg(HEAD.size, socket.CMSG_SPACE(2 * width))
    descriptors = array.array("i")
    for _, _, data in extra:
        descriptors.frombytes(data[: len(data) - len(data) % width])
    head += _recv_exactly(channel, HEAD.size - len(head)) if head else b""
    if len(head) < HEAD.size:
        return None
    size = HEAD.unpack(head)[0]
    body = _recv_exactly(channel, size)
    return (json.loads(body), list(descriptors)) if len(body) == size else None


def _recv_exactly(channel: socket.socket, size: int) -> bytes:
    """Read exactly `size` bytes, or fewer at EOF."""
    found = b""
    while len(found) < size and (more := channel.recv(size - len(found))):
        found += more
    return found
