"""Keep the runs that a rollout interrupts away from the workers that it has yet to restart.

A worker that still awaits its restart is a *member* of the rollout. When a member drains, it releases its unfinished
runs into the `resume` class, which members do not claim. Restarted workers are no longer members, and claim that class
before any other. If a released run has waited for `RELEASED_RUN_WAIT`, members claim it too.
"""

import threading
from collections.abc import Callable

from oah.core.model.ids import WorkerId
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.fleet.rollout import RELEASED_RUN_WAIT, awaits_restart
from oah.ports.broker.protocol import Broker
from oah.ports.store.store import Store
from oah.worker.lane_selection import LaneSelection


class RolloutMembership:
    """Thread-safe state, refreshed on every heartbeat. `on_change` receives whether to claim released runs."""

    def __init__(
        self,
        *,
        broker: Broker,
        serving: LaneSelection,
        store: Store,
        worker_id: WorkerId,
        on_change: Callable[..., None],
    ) -> None:
        self._broker = broker
        self._serving = serving
        self._store = store
        self._worker_id = worker_id
        self._on_change = on_change
        self._lock = threading.Lock()
        self._announcements = 0
        """Counts the calls of `begin`, so that a read that began before one can be discarded."""
        self._takes_released = True
        self.is_member = False
        """Whether an open rollout will restart this worker."""

    def begin(self) -> None:
        """Join a rollout that has just started."""
        with self._lock:
            self._announcements += 1
            self._update(is_member=True, takes_released=False)

    def __call__(self) -> None:
        """Check whether the rollout has ended or released runs are overdue. Raises `Unavailable`."""
        if not self.is_member:
            return
        announcements = self._announcements
        is_member = any(awaits_restart(each, self._worker_id) for each in self._store.rollouts.list_open_rollouts())
        takes_released = not is_member or self._has_overdue_runs()
        with self._lock:
            if announcements == self._announcements:
                self._update(is_member=is_member, takes_released=takes_released)

    def _has_overdue_runs(self) -> bool:
        lanes = self._serving.all_lanes
        return any(
            depth.oldest is not None and depth.oldest >= RELEASED_RUN_WAIT
            for depth in self._broker.queue_stats().ready
            if depth.ready_class is ReadyClass.RESUME and depth.lane in lanes
        )

    def _update(self, *, is_member: bool, takes_released: bool) -> None:
        self.is_member = is_member
        if takes_released is not self._takes_released:
            self._takes_released = takes_released
            self._on_change(takes_released=takes_released)
