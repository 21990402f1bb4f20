"""Sample the process trees of all sessions from /proc, and kill those that exceed their session's limits.

A container rarely may create cgroups, and rlimits apply per process or per user. Sampling needs no privileges, but a
session can exceed its limit between two samples.
"""

import logging
import math
import os
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple
from weakref import WeakValueDictionary

from oah.adapters.agents.host.tree import Scanner, Tree
from oah.adapters.agents.host_client.process_memory import Resident, read_resident, read_share
from oah.core.model.fleet.resources import UNLIMITED, ResourceLimits, SessionLoad
from oah.core.model.runs.run import RunError
from oah.ports.resources import AttemptMeter

SAMPLE_SECONDS = 0.2
IDLE_SAMPLE_SECONDS = 5.0
"""The interval while no session has a run or a limit."""
_PAUSE_FACTOR = 30
"""With many processes, wait this many times the CPU time of the last sample."""
_TICKS = os.sysconf("SC_CLK_TCK")
_MAX_PROGRAM_BYTES = 64 * 2**20
"""A process with more resident file pages probably maps data files, whose size changes between samples."""

_log = logging.getLogger(__name__)


class _Sample(NamedTuple):
    parent: int
    cpu_seconds: float
    """Includes the children that the process has reaped."""
    resident: Resident
    threads: int


class _Measurement(NamedTuple):
    """The result of reading the page tables of a session's processes."""

    monotonic: float = -math.inf
    duplicate_bytes: int = 0
    """The amount by which the sum of their resident memory was too high."""


@dataclass(slots=True)
class _Account:
    """The CPU and memory usage of one process tree, and the tree's limits."""

    tree: Tree
    limits: ResourceLimits
    first_meter: AttemptMeter | None
    samples: dict[int, _Sample] = field(default_factory=dict)
    departed_seconds: float = 0.0
    """CPU time of members that ended without a parent in the tree to inherit it."""
    cpu_seconds: float = 0.0
    file_bytes: int = 0
    """The most resident file pages that a member had in any sample."""

    def sample(self) -> float:
        """Read the known members, and return the CPU time used since the last call."""
        earlier = self.samples
        self.samples = {pid: found for pid, start in self.tree.known.items() if (found := _read_sample(pid, start))}
        for pid in earlier.keys() - self.samples.keys() - {self.tree.pid}:
            if earlier[pid].parent not in earlier:
                self.departed_seconds += earlier[pid].cpu_seconds
        self.file_bytes = max([self.file_bytes, *(sample.resident.file_bytes for sample in self.samples.values())])
        return self.advance(sum(sample.cpu_seconds for sample in self.samples.values()))

    def advance(self, member_seconds: float) -> float:
        """Record the members' total CPU time and return its increase."""
        increase = max(member_seconds + self.departed_seconds - self.cpu_seconds, 0.0)
        self.cpu_seconds += increase
        return increase


class ProcResourceMonitor:
    """Measures sessions' processes through /proc, and enforces their limits. Implements `ResourceMonitor`.

    `kill` receives an agent ID and must not block.
    """

    def __init__(self, limits: ResourceLimits, kill: Callable[[str], object]) -> None:
        self._limits = limits
        self._kill = kill
        self._scanner = Scanner(os.getsid(0))
        self._scan_lock = threading.Lock()
        self._lock = threading.Lock()
        self._accounts: dict[str, dict[str, _Account]] = {}
        """Accounts by session ID and agent ID."""
        self._session_ids: dict[str, str] = {}
        self._measurements: dict[str, _Measurement] = {}
        self._meters: WeakValueDictionary[str, AttemptMeter] = WeakValueDictionary()

    def begin(self, session_id: str, limits: ResourceLimits) -> AttemptMeter:
        meter = AttemptMeter(limits.within(self._limits))
        with self._lock:
            self._sample_session(session_id)  # Use between two runs belongs to neither.
            self._meters[session_id] = meter
        return meter

    def end(self, session_id: str) -> None:
        with self._lock:
            self._sample_session(session_id)
            self._meters.pop(session_id, None)

    def loads(self) -> Mapping[str, SessionLoad]:
        with self._lock:
            return {session_id: self._estimate_load(session_id) for session_id in self._accounts}

    def measure(self) -> Mapping[str, SessionLoad]:
        self._find_members()
        with self._lock:
            for session_id in self._accounts:
                self._sample_session(session_id)
        return self.loads()

    def meters(self) -> Mapping[str, AttemptMeter]:
        with self._lock:
            return dict(self._meters.items())

    def kill(self, session_id: str, violation: RunError | None = None) -> None:
        with self._lock:
            agent_ids = list(self._accounts.get(session_id, ()))
            meter = self._meters.get(session_id)
        if violation is not None:
            _log.warning("killing the processes of session %s: %s", session_id, violation.message)
            if meter is not None:
                meter.violation = violation
        for agent_id in agent_ids:
            self._kill(agent_id)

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
                self._measurements.pop(session_id, None)
            if meter := self._meters.get(session_id):
                meter.cpu_seconds += account.advance(cpu_seconds)
                # The kernel's peak includes file pages, and the earlier runs of a warm agent.
                if meter is account.first_meter and account.file_bytes <= _MAX_PROGRAM_BYTES:
                    meter.peak_memory_bytes = max(meter.peak_memory_bytes, peak_bytes - account.file_bytes)

    def run(self, stopping: threading.Event) -> None:
        """Sample until the event is set."""
        pause, idle_due = SAMPLE_SECONDS, 0.0
        while not stopping.wait(pause):
            started = time.thread_time()
            with self._lock:
                accounts = [*each.values() for each in self._accounts.values()]
                urgent = bool(self._meters) or any(account.limits != UNLIMITED for account in accounts)
            if accounts and (urgent or time.monotonic() >= idle_due):
                idle_due = time.monotonic() + IDLE_SAMPLE_SECONDS
                self._find_members()
                for session_id in list(self._accounts):
                    self._enforce(session_id)
            pause = min(max(SAMPLE_SECONDS, (time.thread_time() - started) * _PAUSE_FACTOR), IDLE_SAMPLE_SECONDS)

    def _find_members(self) -> None:
        with self._scan_lock:
            with self._lock:
                trees = [account.tree for each in self._accounts.values() for account in each.values()]
            try:
                self._scanner.members(trees)
            except OSError as error:
                _log.warning("cannot list the agents' processes: %s", error)

    def _sample_session(self, session_id: str) -> dict[int, _Sample]:
        accounts = self._accounts.get(session_id, {}).values()
        seconds = sum(account.sample() for account in accounts)
        samples = _list_samples(accounts)
        if meter := self._meters.get(session_id):
            meter.cpu_seconds += seconds
            meter.peak_memory_bytes = max(meter.peak_memory_bytes, _bound_memory(samples)[0])
        return samples

    def _estimate_load(self, session_id: str) -> SessionLoad:
        samples = _list_samples(self._accounts[session_id].values())
        least, most = _bound_memory(samples)
        duplicate = self._measurements.get(session_id, _Measurement()).duplicate_bytes
        threads = sum(sample.threads for sample in samples.values())
        return SessionLoad(max(least, most - duplicate), len(samples), threads)

    def _measure_memory(self, session_id: str, samples: Mapping[int, _Sample], threshold: float) -> int:
        """Return the memory that a session's processes use, in bytes.

        An exact result needs the page tables, which are slow to read. If the usage cannot exceed `threshold`, a lower
        bound may be returned instead.
        """
        least, most = _bound_memory(samples)
        age = time.monotonic() - self._measurements.get(session_id, _Measurement()).monotonic
        if least == most or (most <= threshold and age < IDLE_SAMPLE_SECONDS):
            return least
        exact = sum(map(read_share, samples))
        if exact > threshold:  # A process that ends during a pass leaves its share to those that are read after it.
            exact = min(exact, sum(map(read_share, samples)))
        with self._lock:
            if session_id in self._accounts:
                self._measurements[session_id] = _Measurement(time.monotonic(), max(most - exact, 0))
        return max(least, exact)

    def _enforce(self, session_id: str) -> None:
        with self._lock:
            samples, accounts = self._sample_session(session_id), dict(self._accounts.get(session_id, {}))
            meter = self._meters.get(session_id)
        limits = next((account.limits for account in accounts.values()), UNLIMITED)
        threshold = min(limits.memory_bytes or math.inf, meter.peak_memory_bytes if meter else math.inf)
        load = SessionLoad(self._measure_memory(session_id, samples, threshold), len(samples))
        if meter:
            with self._lock:
                meter.peak_memory_bytes = max(meter.peak_memory_bytes, load.memory_bytes)
        if violation := limits.find_violation(load):
            self.kill(session_id, violation)


def cpu_seconds(tree: Tree) -> float:
    """Return the CPU seconds used by the tree's current processes and their reaped children."""
    account = _Account(Tree(tree.pid, tree.start, tree.tag), UNLIMITED, None)
    Scanner(os.getsid(0)).members([account.tree])
    return account.sample()


def _bound_memory(samples: Mapping[int, _Sample]) -> tuple[int, int]:
    """Return the least and the most memory that the processes can be using, depending on the pages that they share."""
    sizes = [sample.resident.memory_bytes for sample in samples.values()]
    return max(sizes, default=0), sum(sizes)


def _list_samples(accounts: Iterable[_Account]) -> dict[int, _Sample]:
    return {pid: sample for account in accounts for pid, sample in account.samples.items()}


def _read_sample(pid: int, start: int) -> _Sample | None:
    try:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            stat = file.read(1024).rpartition(b")")[2].split()
    except OSError:
        return None
    if not stat or int(stat[19]) != start:
        return None
    return _Sample(int(stat[1]), sum(map(int, stat[11:15])) / _TICKS, read_resident(pid), int(stat[17]))
