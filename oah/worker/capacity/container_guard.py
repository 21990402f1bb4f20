"""Stop the session that exhausts the worker's container, before the kernel's limits harm the other sessions.

`oah.core.policy.fleet.container_limits` defines the thresholds. The guard needs no store, slot or new thread, because
those may all be blocked when it has to act.
"""

import math
import threading
from datetime import timedelta
from weakref import WeakKeyDictionary

from oah.core.model.ids import SessionId
from oah.core.policy.fleet import container_limits
from oah.core.policy.fleet.container_limits import Limited, Supply
from oah.ports.agent import TurnResult, TurnStatus
from oah.ports.clock import Clock
from oah.ports.homes import Homes
from oah.ports.resources import AttemptMeter, Container, ResourceMonitor
from oah.ports.spare_directories import SpareDirectories
from oah.ports.telemetry import Telemetry
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.warm_agents import WarmAgents

GUARD_INTERVAL = timedelta(milliseconds=100)
_IDLE_INTERVAL = timedelta(milliseconds=500)
_EXIT_SECONDS = 5.0
"""How long a stopped session may take to release its resources before another one is stopped."""
_KERNEL_KILL_SECONDS = 15.0
"""How long after a kill by the kernel an agent's death is attributed to it."""
_FULL_DISK_BYTES = 2**20


class ContainerGuard:
    """Guards memory and processes. One thread calls it, and any thread may call `is_bystander`."""

    def __init__(
        self,
        container: Container,
        table: LeaseTable,
        warm_agents: WarmAgents,
        *,
        clock: Clock,
        resources: ResourceMonitor,
        telemetry: Telemetry,
    ) -> None:
        self._clock = clock
        self._resources = resources
        self._telemetry = telemetry
        self._container = container
        self._table = table
        self._warm_agents = warm_agents
        self._killed_at: dict[str, float] = {}
        """The killed sessions that still have processes."""
        self._lock = threading.Lock()
        self._oom_kills = container.count_oom_kills()
        self._oom_kill_at = -math.inf
        self._was_largest: WeakKeyDictionary[AttemptMeter, bool] = WeakKeyDictionary()
        """For each attempt that was active at the last kill, whether it had used the most memory."""

    def __call__(self) -> timedelta | None:
        """Run one pass, and return the delay before the next if it is not the usual one."""
        self._notice_kernel_kills()
        if self._killed_at:
            alive = self._resources.loads()
            self._killed_at = {session_id: at for session_id, at in self._killed_at.items() if session_id in alive}
        if not len(self._table):
            return _IDLE_INTERVAL
        for read in (self._container.memory, self._container.processes):
            supply = read()
            if supply is not None and supply.is_exhausted:
                self._relieve(supply)
        return None

    def is_bystander(self, meter: AttemptMeter, result: TurnResult) -> bool:
        """Return whether the kernel ended this turn because another session took the memory.

        If the turn's own session took it, the meter gets the error.
        """
        if result.status is not TurnStatus.FAILED or meter.violation is not None:
            return False
        self._notice_kernel_kills()
        is_recent = self._clock.monotonic() - self._oom_kill_at < _KERNEL_KILL_SECONDS
        if not (is_recent and container_limits.may_be_kernel_kill(result.error_code, result.exit_code)):
            return False
        was_largest = self._was_largest.get(meter)
        if was_largest:
            meter.violation = container_limits.KERNEL_KILL_ERROR
        return was_largest is False

    def _notice_kernel_kills(self) -> None:
        with self._lock:
            count = self._container.count_oom_kills()
            if count <= self._oom_kills:
                return
            self._telemetry.count("oah_worker_oom_kills_total", count - self._oom_kills)
            self._oom_kills = count
            self._oom_kill_at = self._clock.monotonic()
            meters = self._resources.meters().values()
            # The killed process is gone, so only the peaks still show which session was the largest.
            largest = max(meters, key=lambda meter: meter.peak_memory_bytes, default=None)
            self._was_largest = WeakKeyDictionary({meter: meter is largest for meter in meters})
            warn_active_runs(self._resources, container_limits.KERNEL_KILL_WARNING)

    def _relieve(self, supply: Supply) -> None:
        if self._awaits_exit() or self._kill_idle_agents():
            return
        loads = self._resources.measure()
        is_memory = supply.resource is Limited.MEMORY
        amounts = {session_id: load.memory_bytes if is_memory else load.threads for session_id, load in loads.items()}
        # A large session may have ended since the first reading. The next largest must not be stopped in its place.
        current = self._container.memory() if is_memory else self._container.processes()
        if current is not None and (chosen := container_limits.choose_session_to_stop(current, amounts)):
            self._killed_at[chosen] = self._clock.monotonic()
            _stop(self._resources, self._telemetry, chosen, current, amounts[chosen])

    def _awaits_exit(self) -> bool:
        now = self._clock.monotonic()
        return any(now - at < _EXIT_SECONDS for at in self._killed_at.values())

    def _kill_idle_agents(self) -> bool:
        """Kill the warm agents, and return whether this call killed any. The evictor then releases their sessions."""
        alive = self._resources.loads().keys() - self._killed_at.keys()
        found = False
        for session_id in self._warm_agents.sessions():
            token = self._table.find_token(session_id)
            if session_id in alive and token is not None and self._table.unpark(session_id, token):
                self._resources.kill(session_id)
                self._killed_at[session_id] = self._clock.monotonic()
                found = True
        return found


class DiskGuard:
    """Stops the session whose files have grown the most since disk space became short. Not thread-safe.

    Growth counts instead of size, because stopping a session frees no space. `DiskEviction` frees idle directories.
    """

    def __init__(
        self,
        container: Container,
        *,
        homes: Homes,
        resources: ResourceMonitor,
        spares: SpareDirectories | None,
        telemetry: Telemetry,
    ) -> None:
        self._homes = homes
        self._resources = resources
        self._spares = spares
        self._telemetry = telemetry
        self._container = container
        self._first_sizes: dict[str, int] = {}
        self._measure_below = math.inf

    def __call__(self) -> timedelta | None:
        """Run one pass, and return the delay before the next if it is not the usual one.

        Spare directories are deleted before any session is stopped for its disk usage.
        """
        supply = self._container.disk()
        if supply is None or not supply.is_short:
            self._first_sizes = {}
            self._measure_below = math.inf
            return _IDLE_INTERVAL if supply is None or supply.free > 8 * supply.reserve else None
        if self._spares is not None and self._spares.release_space(force=True):
            return None
        if supply.free < _FULL_DISK_BYTES:
            warn_active_runs(self._resources, container_limits.DISK_FULL_WARNING)
        if supply.free < self._measure_below:  # Measuring reads every directory, so it waits for further growth.
            self._measure_below = 0
            self._stop_fastest(supply)
        self._measure_below = max(self._measure_below, supply.free - supply.reserve // 8)
        return None

    def _stop_fastest(self, supply: Supply) -> None:
        sizes = {each: self._homes.disk_usage(SessionId(each)) for each in self._resources.loads()}
        self._first_sizes = {each: min(size, self._first_sizes.get(each, size)) for each, size in sizes.items()}
        growth = {each: size - self._first_sizes[each] for each, size in sizes.items()}
        if chosen := container_limits.choose_session_to_stop(supply, growth):
            self._first_sizes = sizes
            _stop(self._resources, self._telemetry, chosen, supply, sizes[chosen])


def _stop(resources: ResourceMonitor, telemetry: Telemetry, session_id: str, supply: Supply, used: int) -> None:
    resources.kill(session_id, container_limits.describe_stop(supply, used))
    telemetry.count("oah_sessions_stopped_total", resource=supply.resource.value)


def warn_active_runs(resources: ResourceMonitor, text: str) -> None:
    """Add a warning to the result of every attempt that the worker is running."""
    for meter in resources.meters().values():
        if text not in meter.warnings:
            meter.warnings.append(text)
