"""Read a process's anonymous and shared memory from /proc. File pages do not count: the kernel can drop them."""

import os
import re
from typing import NamedTuple

from oah.adapters.agents.host import libc

_FIELD = re.compile(rb"^(\w+):\s+(\d+) kB", re.MULTILINE)


class Resident(NamedTuple):
    """A process's resident memory. Pages that it shares with other processes count in full."""

    memory_bytes: int
    file_bytes: int


def read_resident(pid: int) -> Resident:
    """Return the kernel's counters, which are cheap to read and need no privileges."""
    try:
        fields = _read_fields(os.open(f"/proc/{pid}/status", os.O_RDONLY))
    except OSError:
        return Resident(0, 0)
    file_bytes = fields.get(b"RssFile", 0)
    return Resident(fields.get(b"VmRSS", 0) - file_bytes, file_bytes)


def read_share(pid: int) -> int:
    """Return the process's memory, with each page divided among the processes that map it.

    The kernel walks the page tables for this. If it refuses, shared pages count in full. Do not call this from the main
    thread, whose parent-death signal a change of user would clear.
    """
    try:
        fields = _read_fields(_open_as_owner(pid, "smaps_rollup"))
    except OSError:
        fields = {}
    if b"Pss_Anon" not in fields:
        return read_resident(pid).memory_bytes
    return fields[b"Pss_Anon"] + fields[b"Pss_Shmem"]


def _open_as_owner(pid: int, name: str) -> int:
    """Open the file `name` of a process in /proc. If root is refused, try again as the process's user.

    Containers usually lack CAP_SYS_PTRACE, without which even root cannot inspect another user's process.
    """
    path = f"/proc/{pid}/{name}"
    try:
        return os.open(path, os.O_RDONLY)
    except PermissionError:
        if os.geteuid() != 0:
            raise
    owner, group = os.stat(f"/proc/{pid}"), os.getegid()
    libc.set_thread_group(owner.st_gid)
    try:
        libc.set_thread_user(owner.st_uid)
        try:
            return os.open(path, os.O_RDONLY)
        finally:
            libc.set_thread_user(0)
    finally:
        libc.set_thread_group(group)


def _read_fields(descriptor: int) -> dict[bytes, int]:
    with open(descriptor, "rb", buffering=0) as file:
        return {name: int(kibibytes) * 1024 for name, kibibytes in _FIELD.findall(file.readall())}
