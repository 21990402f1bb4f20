"""Pause the links and renames of a process tree until another process answers. See seccomp_unotify(2)."""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct

from oah.adapters.agents.host.libc import call

_ARCHITECTURES = {
    "x86_64": (0xC000003E, 317, {82: "rename", 86: "link", 264: "renameat", 265: "linkat", 316: "renameat2"}),
    "aarch64": (0xC00000B7, 277, {38: "renameat", 37: "linkat", 276: "renameat2"}),
}
"""The audit architecture, the number of seccomp(2), and the calls to pause."""
_ARCHITECTURE, _SECCOMP, _PATH_CALLS = _ARCHITECTURES.get(os.uname().machine, (0, -1, {}))
_CALLS = {**_PATH_CALLS, 446: "landlock_restrict_self"}

_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_ALLOW, _NOTIFY = 0x7FFF0000, 0x7FC00000
_SET_FILTER = 1
_KEEP_SPECULATION, _NEW_LISTENER, _WAIT_KILLABLE = 4, 8, 32
_RECEIVE, _SEND, _IS_WAITING, _SET_FLAGS = 0xC0502100, 0xC0182101, 0x40082102, 0x40082104
_CONTINUE, _WAKE_ON_SAME_CPU = 1, 1
_REQUEST = struct.Struct("=QIIiIQ6Q")


def create_listener() -> int | None:
    """Install the filter in this process and return the descriptor on which its calls arrive.

    Return None before Linux 5.19, on other architectures, and if an outer sandbox already has a listener.
    Once the descriptor is closed everywhere, the calls fail with ENOSYS.
    """
    count = len(_CALLS)
    instructions = [
        (_LOAD, 0, 0, 4),
        (_JUMP_IF_EQUAL, 0, count + 1, _ARCHITECTURE),
        (_LOAD, 0, 0, 0),
        *((_JUMP_IF_EQUAL, count - index, 0, number) for index, number in enumerate(_CALLS)),
        (_RETURN, 0, 0, _ALLOW),
        (_RETURN, 0, 0, _NOTIFY),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *each) for each in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    try:
        # Without _WAIT_KILLABLE, a signal could restart a call that the listener has already carried out.
        listener = call("syscall", _SECCOMP, _SET_FILTER, _KEEP_SPECULATION | _NEW_LISTENER | _WAIT_KILLABLE, program)
    except OSError:
        return None
    try:
        fcntl.ioctl(listener, _SET_FLAGS, _WAKE_ON_SAME_CPU)
    except OSError:
        pass  # It only saves time, and needs Linux 6.6.
    return listener


class PausedCall:
    """The next call on a readable listener. The constructor raises OSError if a signal has interrupted the call."""

    __slots__ = ("_id", "_listener", "arguments", "name", "thread")

    def __init__(self, listener: int) -> None:
        request = bytearray(_REQUEST.size)
        fcntl.ioctl(listener, _RECEIVE, request)
        self._id, thread, _, number, _, _, *arguments = _REQUEST.unpack(request)
        self._listener = listener
        self.thread: int = thread
        self.name = _CALLS[number]
        self.arguments: list[int] = arguments

    def check_waiting(self) -> None:
        """Raise OSError if the caller was killed, in which case `thread` may identify another process."""
        fcntl.ioctl(self._listener, _IS_WAITING, struct.pack("=Q", self._id))

    def answer(self, error: int | None) -> None:
        """End the call with an error number, or with 0 for success. With None, the kernel executes it as usual."""
        response = struct.pack("=QqiI", self._id, 0, -(error or 0), _CONTINUE if error is None else 0)
        try:
            fcntl.ioctl(self._listener, _SEND, response)
        except OSError:
            pass  # The caller was killed.
