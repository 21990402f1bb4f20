"""Measure the CPU time of a process tree, for profiles that count CPU use as progress."""

from __future__ import annotations

import os
from pathlib import Path

from oah.adapters.pty.hostside.tree import Scanner, Tree

_TICKS = os.sysconf("SC_CLK_TCK")
_UTIME, _CSTIME = 11, 15
"""Slice bounds of utime, stime, cutime and cstime among the /proc/PID/stat fields after the command name."""


def cpu_seconds(tree: Tree) -> float:
    """Return the CPU seconds used by the tree's processes and their reaped children."""
    # Scan a copy: scanning updates the member list, which the host client also uses.
    [members] = Scanner(os.getsid(0)).members([Tree(tree.pid, tree.start, tree.tag)]).values()
    return sum(_read_cpu_ticks(process.pid) for process in members) / _TICKS


def _read_cpu_ticks(pid: int) -> int:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
    except OSError:
        return 0
    fields = stat.rpartition(")")[2].split()
    return sum(map(int, fields[_UTIME:_CSTIME]))
