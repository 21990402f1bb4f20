"""Inspect and suspend processes in tests."""

import contextlib
import os
import signal
from collections.abc import Generator
from pathlib import Path


def state(pid: int) -> str:
    """Return the process's state letter from /proc (such as R, S, T or Z), or an empty string if it does not exist."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return ""
    return text.rpartition(")")[2].split()[0]


def alive(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    return state(pid) not in ("", "Z", "X")


def with_argument(text: str) -> list[int]:
    """Return the PIDs of live processes that have an argument equal to `text`."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with contextlib.suppress(OSError):
                if text.encode() in (entry / "cmdline").read_bytes().split(b"\0") and alive(int(entry.name)):
                    found.append(int(entry.name))
    return found


def command(pid: int) -> str:
    """Return the process's command line, or an empty string if it does not exist."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode("utf-8", "replace")
    except OSError:
        return ""


def children(pid: int) -> list[int]:
    """Return the PIDs of the process's live direct children."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with contextlib.suppress(OSError):
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
                if int(fields[1]) == pid and fields[0] != "Z":
                    found.append(int(entry.name))
    return found


def descriptors(pid: int) -> int:
    """Return the number of file descriptors that the process has open."""
    return len(os.listdir(f"/proc/{pid}/fd"))


@contextlib.contextmanager
def stopped(*pids: int) -> Generator[None]:
    """Suspend the processes with SIGSTOP for the duration of the block, then resume those that still exist."""
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
