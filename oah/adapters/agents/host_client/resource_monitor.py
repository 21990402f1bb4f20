"""Sample the process trees of all sessions from /proc, and kill those that exceed their session's limits.

A container rarely may create cgroups, and rlimits apply per process or per user. Sampling needs no privileges, but a
session can exceed its limit between two samples.
"""

from __future__ import annotations

import logging
import os
import re
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple
from weakref import WeakValueDictionary

from oah.adapters.agents.host.tree import Scanner, Tree
from oah.core.model.resources import UNLIMITED, ResourceLimits, SessionLoad
from oah.ports.resources import AttemptMeter

SAMPLE_SECONDS = 0.2
IDLE_SAMPLE_SECONDS = 5.0
"""The interval while no session has a run or a limit."""
_PAUSE_FACTOR = 30
"""With many processes, wait this many times the CPU time of the last sample."""
_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_PSS = re.compile(rb"^Pss: +(\d+) kB", re.MULTILINE)

_log = logging.getLogger(__name__)


class _Sample(NamedTuple):
    parent: int
    cpu_seconds: float
    """Includes the children that the process has reaped."""
    anonymous_bytes: int
    mapped_bytes: int


@dataclass(slots=True)
class _Account:
    """The use of one process tree."""

    tree: Tree
    limits: ResourceLimits
    first_meter: AttemptMeter | None
    samples: dict[int, _Sample] = field(default_factory=dict)
    departed_seconds: float = 0.0
    """CPU time of members that ended without a parent in the tree to inherit it."""
    cpu_seconds: float = 0.0

    def sample(self) -> float:
        """Read the known members, and return the CPU time used since the last call."""
        earlier = self.samples
        self.samples = {pid: found for pid, start in self.tree.known.items() if (found := _read_sample(pid, start))}
        for pid in earlier.keys() - self.samples.keys() - {self.tree.pid}:
            if earlier[pid].parent not in earlier:
                self.departed_seconds += earlier[pid].cpu_seconds
        return self.advance(sum(sample.cpu_seconds for sample in self.samples.values()))

    def advance(self, member_seconds: float) -> float:
        """Record the members' total CPU time and return its increase."""
        increase = max(member_seconds + self.departed_seconds - self.cpu_seconds, 0.0)
        self.cpu_seconds += increase
        return increase


class ProcResourceMonitor:
    """`ResourceMonitor` implementation. `kill` receives an agent ID and must not block."""

    def __init__(self, limits: ResourceLimits, kill: Callable[[str], object]) -> None:
        self._limits = limits
        self._kill = kill
        self._scanner = Scanner(os.getsid(0))
        self._lock = threading.Lock()
        self._accounts: dict[str, dict[str, _Account]] = {}
        """Accounts by session ID and agent ID."""
        self._session_ids: dict[str, str] = {}
        self._meters: WeakValueDictionary[str, AttemptMeter] = WeakValueDictionary()

    def begin(self, session_id: str, limits: ResourceLimits) -> AttemptMeter:
        """See ports.resources.ResourceMonitor."""
        meter = AttemptMeter(limits.within(self._limits))
        with self._lock:
            self._sample_session(session_id)  # Use between two runs belongs to neither.
            self._meters[session_id] = meter
        return meter

    def end(self, session_id: str) -> None:
        """See ports.resources.ResourceMonitor."""
        with self._lock:
            self._sample_session(session_id)
            self._meters.pop(session_id, None)

    def loads(self) -> Mapping[str, SessionLoad]:
        """See ports.resources.ResourceMonitor."""
        with self._lock:
            return {session_id: _sum_load(accounts.values()) for session_id, accounts in self._accounts.items()}

    def add(self, session_id: str, agent_id: str, tree: Tree) -> None:
        """Start watching a process tree."""
        copy = Tree(
            tree.pid, tree.start, tree.tag
        )  # Scanning updates the member list, which the host client also uses.
        with self._lock:
            meter = self._meters.get(session_id)
            account = _Account(copy, meter.limits if meter else self._limits, meter)
            self._accounts.setdefault(session_id, {})[agent_id] = account
            self._session_ids[agent_id] = session_id

    def remove(self, agent_id: str, cpu_seconds: float = 0.0, peak_bytes: int = 0) -> None:
        """Stop watching a tree. The kernel's totals for its root cover the time since the last sample."""
        with self._lock:
            if (session_id := self._session_ids.pop(agent_id, None)) is None:
                return
            account = self._accounts[session_id].pop(agent_id)
            if not self._accounts[session_id]:
                del self._accounts[session_id]
            if meter := self._meters.get(session_id):
                meter.cpu_seconds += account.advance(cpu_seconds)
                if meter is account.first_meter:  # Otherwise the peak may belong to an earlier run.
                    meter.peak_memory_bytes = max(meter.peak_memory_bytes, peak_bytes)

    def run(self, stopping: threading.Event) -> None:
        """Sample until the event is set."""
        pause, idle_due = SAMPLE_SECONDS, 0.0
        while not stopping.wait(pause):
            started = time.thread_time()
            with self._lock:
                accounts = [account for each in self._accounts.values() for account in each.values()]
                urgent = bool(self._meters) or any(account.limits != UNLIMITED for account in accounts)
            if accounts and (urgent or time.monotonic() >= idle_due):
                idle_due = time.monotonic() + IDLE_SAMPLE_SECONDS
                try:
                    self._scanner.members([account.tree for account in accounts])
                except OSError as error:
                    _log.warning("cannot list the agents' processes: %s", error)
                for session_id in list(self._accounts):
                    self._enforce(session_id)
            pause = min(max(SAMPLE_SECONDS, (time.thread_time() - started) * _PAUSE_FACTOR), IDLE_SAMPLE_SECONDS)

    def _sample_session(self, session_id: str) -> SessionLoad:
        accounts = self._accounts.get(session_id, {}).values()
        seconds = sum(account.sample() for account in accounts)
        load = _sum_load(accounts)
        if meter := self._meters.get(session_id):
            meter.cpu_seconds += seconds
            meter.peak_memory_bytes = max(meter.peak_memory_bytes, load.memory_bytes)
        return load

    def _enforce(self, session_id: str) -> None:
        with self._lock:
            load, accounts = self._sample_session(session_id), dict(self._accounts.get(session_id, {}))
        limits = next((account.limits for account in accounts.values()), UNLIMITED)
        if limits.find_violation(load) is None:
            return
        # Forked processes share pages, which the cheap sample counts once for each of them.
        exact = sum(_read_share(*item) for account in accounts.values() for item in account.samples.items())
        if violation := limits.find_violation(replace(load, memory_bytes=exact)):
            _log.warning("killing the processes of session %s: %s", session_id, violation.message)
            if meter := self._meters.get(session_id):
                meter.violation = violation
            for agent_id in accounts:
                self._kill(agent_id)


def cpu_seconds(tree: Tree) -> float:
    """Return the CPU seconds used by the tree's current processes and their reaped children."""
    account = _Account(Tree(tree.pid, tree.start, tree.tag), UNLIMITED, None)
    Scanner(os.getsid(0)).members([account.tree])
    return account.sample()


def _sum_load(accounts: Iterable[_Account]) -> SessionLoad:
    """Add up resident memory. Mapped files are mostly the same libraries, so only the largest set counts."""
    samples = [sample for account in accounts for sample in account.samples.values()]
    mapped = max((sample.mapped_bytes for sample in samples), default=0)
    return SessionLoad(mapped + sum(sample.anonymous_bytes for sample in samples), len(samples))


def _read_sample(pid: int, start: int) -> _Sample | None:
    stat, pages = _read_proc(pid, "stat").rpartition(b")")[2].split(), _read_proc(pid, "statm").split()
    if not (stat and pages) or int(stat[19]) != start:
        return None
    resident, mapped = int(pages[1]) * _PAGE_BYTES, int(pages[2]) * _PAGE_BYTES
    return _Sample(int(stat[1]), sum(map(int, stat[11:15])) / _TICKS, resident - mapped, mapped)


def _read_share(pid: int, sample: _Sample) -> int:
    """Return the proportional set size, if the worker may read it."""
    found = _PSS.search(_read_proc(pid, "smaps_rollup"))
    return int(found[1]) * 1024 if found else sample.anonymous_bytes


def _read_proc(pid: int, name: str) -> bytes:
    try:
        with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
            return file.read(1024)
    except OSError:
        return b""
