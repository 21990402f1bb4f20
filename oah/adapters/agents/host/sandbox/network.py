"""Move the calling process into an empty network namespace, and hand its listening sockets to the PTY host."""

import fcntl
import struct

from oah.adapters.agents.host.lean import socket
from oah.adapters.agents.host.libc import call

LISTENERS = b"L"
"""The message that carries the sockets."""
MAX_LISTENERS = 63
_CLONE_NEWNET = 0x40000000
_SIOCSIFFLAGS, _IFF_UP = 0x8914, 0x1
_BACKLOG = 1024


def enter(ports: list[int], parent: int) -> None:
    """Move this process into a network namespace that has only a loopback interface.

    A socket listens there on each of the `ports`, and is sent over the socket `parent`. This needs the capabilities of
    a new user namespace. Raises OSError.
    """
    call("unshare", _CLONE_NEWNET)
    if not ports:
        return
    listeners = [socket.socket(socket.AF_INET, socket.SOCK_STREAM) for _ in ports]
    fcntl.ioctl(listeners[0].fileno(), _SIOCSIFFLAGS, struct.pack("16sh22x", b"lo", _IFF_UP))
    for listener, port in zip(listeners, ports, strict=True):
        listener.bind(("127.0.0.1", port))
        listener.listen(_BACKLOG)
    send(parent, LISTENERS, [each.fileno() for each in listeners])


def send(channel: int, message: bytes, descriptors: list[int]) -> None:
    """Send a message that carries descriptors on a Unix socket. Raises OSError."""
    wrapper = socket.socket(fileno=channel)
    try:
        wrapper.sendmsg([message], pack_descriptors(descriptors))
    finally:
        wrapper.detach()


def pack_descriptors(descriptors: list[int]) -> list[tuple[int, int, bytes]]:
    """Return the ancillary data that passes descriptors through a Unix socket."""
    packed = struct.pack(f"{len(descriptors)}i", *descriptors)
    return [(socket.SOL_SOCKET, socket.SCM_RIGHTS, packed)] if descriptors else []


def receive(channel: int) -> tuple[bytes, list[int]]:
    """Return the next message on a Unix socket, and the descriptors that it carries. Raises OSError."""
    wrapper = socket.socket(fileno=channel)
    try:
        data, ancillary, _, _ = wrapper.recvmsg(4096, socket.CMSG_SPACE(4 * MAX_LISTENERS), socket.MSG_CMSG_CLOEXEC)
    finally:
        wrapper.detach()
    return data, [descriptor for _, _, packed in ancillary for (descriptor,) in struct.iter_unpack("i", packed)]
