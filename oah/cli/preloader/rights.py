"""Describe the rights and resources that a process passes on to its forks."""

import os
import socket
import struct
from contextlib import suppress
from pathlib import Path

_CREDENTIALS = ("Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp", "Cpus_allowed", "Mems_allowed")
_NAMESPACES = ("cgroup", "ipc", "mnt", "net", "pid", "pid_for_children", "time", "user", "uts")
_SCHEDULING_FIELDS = (16, 37, 38)
"""The positions of the nice value, the real-time priority and the policy in `stat`, counted from the state."""
_CGROUPS = Path("/sys/fs/cgroup")
_CGROUP_LIMITS = ("memory.max", "memory.high", "memory.swap.max", "cpu.max", "io.max")


def find_peer(connection: socket.socket) -> int:
    """Return the ID of the process on the other side, or 0 if it is in a foreign PID namespace."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("iII"))
    return int(struct.unpack("iII", credentials)[0])


def read_credentials(pid: int) -> list[str]:
    """Return the lines of `/proc/PID/status` with a process's users, capabilities and filters.

    They are readable even if the process hides its other details. Raises OSError.
    """
    status = Path(f"/proc/{pid}/status").read_text(encoding="utf-8", errors="replace")
    return [line for line in status.split("\n") if line.startswith(_CREDENTIALS)]


def is_confined() -> bool:
    """Return whether this process may be in a sandbox, which `NoNewPrivs` indicates.

    The rights of such a process cannot be compared with another's, because Landlock's rules cannot be read.
    """
    return "NoNewPrivs:\t0" not in read_credentials(os.getpid())


def read_rights(pid: int) -> dict[str, object]:
    """Return everything that limits a process. Raises OSError if the process hides any of it."""
    process = Path(f"/proc/{pid}")
    fields = (process / "stat").read_bytes().rpartition(b")")[2].split()
    namespaces = [each for each in _NAMESPACES if os.path.lexists(f"/proc/self/ns/{each}")]
    root = (process / "root").stat()
    return {
        "credentials": read_credentials(pid),
        "namespaces": [os.readlink(process / "ns" / kind) for kind in namespaces],
        "root directory": (root.st_dev, root.st_ino),
        "security label": _read_optional(process / "attr/current"),
        "resource limits": (process / "limits").read_bytes(),
        "cgroups": [describe_cgroup(line, _CGROUPS) for line in (process / "cgroup").read_text().splitlines()],
        "priority": ([fields[index] for index in _SCHEDULING_FIELDS], _read_optional(process / "oom_score_adj")),
    }


def describe_cgroup(membership: str, cgroups: Path) -> str:
    """Return a line of `/proc/PID/cgroup`, without the name of a systemd scope that has no budget of its own.

    Desktops give each terminal such a scope, and those terminals should share the preloader.
    """
    hierarchy, _, path = membership.partition("::/")
    scope = cgroups / path
    if hierarchy != "0" or scope.suffix != ".scope" or not scope.is_dir():
        return membership
    if any(_read_optional(scope / name).split()[:1] not in ([], ["max"]) for name in _CGROUP_LIMITS):
        return membership
    return f"a scope in {scope.parent} with {_read_optional(scope / 'pids.max').strip()} processes"


def _read_optional(file: Path) -> str:
    with suppress(OSError):
        return file.read_text(encoding="utf-8", errors="replace")
    return ""
