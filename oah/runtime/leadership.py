"""Lease-based leader election for work that one process at a time should do.

The lease is stored in Redis or Kubernetes and can be lost without notice through a flush, a failover or a suspended
process. It therefore does not guarantee mutual exclusion. All leader work uses compare-and-set in SQL and is safe with
two leaders.

Locally, leadership expires one lease duration after the start of the last successful renewal, by CLOCK_BOOTTIME. A
leader resigns if a step of essential work outlasts the lease, so a hung leader cannot block a takeover. It also
resigns after one lease without a store, and no process campaigns while it lacks one.
"""

import contextlib
import itertools
import logging
import threading
from collections.abc import Callable, Generator
from datetime import timedelta

from oah.errors import Unavailable
from oah.ports.clock import Clock
from oah.ports.election import Election
from oah.ports.telemetry import NullTelemetry, Telemetry
from oah.runtime.loop import EventWait, Loop, wait_for_event

log = logging.getLogger(__name__)

CAMPAIGN_INTERVAL = timedelta(seconds=1)
"""Interval between a follower's attempts to acquire the lease. It bounds the takeover delay after expiry."""


class Leadership(Loop):
    """Loop that acquires and renews the leader lease. `on_gain` and `on_loss` run in its thread and must be quick.

    `cut_off_since` returns the boot time since which this process has failed to reach a store, or None.

    Attributes:
        was_cut_off: Whether a store's outage has kept this process out of the election until the current campaign.
    """

    def __init__(
        self,
        election: Election,
        holder: str,
        *,
        clock: Clock,
        lease: timedelta = timedelta(seconds=15),
        renew: timedelta = timedelta(seconds=5),
        telemetry: Telemetry | None = None,
        on_gain: Callable[[], None] = lambda: None,
        on_loss: Callable[[], None] = lambda: None,
        cut_off_since: Callable[[], float | None] = lambda: None,
        wait: EventWait = wait_for_event,
    ) -> None:
        super().__init__("leadership", self.campaign, interval=renew, clock=clock, telemetry=telemetry, wait=wait)
        self._election = election
        self._holder = holder
        self._boottime = clock.boottime
        self._lease = lease
        self._leader_telemetry = telemetry or NullTelemetry()
        self._on_gain = on_gain
        self._on_loss = on_loss
        self._cut_off_since = cut_off_since
        self.was_cut_off = False
        self._valid_until = 0.0
        self._held = False
        self._in_doubt = False
        self._pass_start_times: dict[int, float] = {}
        self._pass_ids = itertools.count()
        self._lock = threading.Lock()

    @property
    def holds_lease(self) -> bool:
        """Whether this process has become the leader and has not stepped down. The lease may have expired."""
        return self._held

    def is_leader(self) -> bool:
        """Return whether this process holds an unexpired leader lease."""
        return self._held and self._boottime() < self._valid_until

    @contextlib.contextmanager
    def track_pass(self) -> Generator[None]:
        """Track one pass of leader work so that a hang can be detected."""
        pass_id = next(self._pass_ids)
        with self._lock:
            self._pass_start_times[pass_id] = self._boottime()
        try:
            yield
        finally:
            with self._lock:
                del self._pass_start_times[pass_id]

    def campaign(self) -> timedelta | None:
        """Acquire or renew the lease, or resign if leader work has hung or lacks a store. Raises Unavailable."""
        if self._has_hung_pass():
            return self._abstain("an iteration outlasted the leader lease")
        if self._is_cut_off():
            self.was_cut_off = True
            return self._abstain("SQL or Redis has been unreachable for a whole leader lease")
        requested_at = self._boottime()
        try:
            acquired = self._election.acquire_leadership(self._holder, lease=self._lease)
        except Unavailable:
            self._in_doubt = True  # the write may have succeeded
            if self._held and not self.is_leader():
                self._step_down()
            raise
        self._in_doubt = False
        if not acquired:
            if self._held:
                self._step_down()
        else:
            self._valid_until = requested_at + self._lease.total_seconds()
            if not self._held:
                self._become_leader()
        self.was_cut_off = False
        self._leader_telemetry.gauge("oah_leader", 1 if self.is_leader() else 0)
        return None if self._held else CAMPAIGN_INTERVAL

    def run(self) -> None:
        """Campaign until stopped, then resign so that another process can take over immediately."""
        try:
            super().run()
        finally:
            held = self._held
            if held:
                self._step_down()
            if held or self._in_doubt:
                with contextlib.suppress(Unavailable):
                    self._election.resign(self._holder)

    def _abstain(self, reason: str) -> timedelta:
        if self._held:
            log.error("%s; giving up leadership", reason)
            self._step_down()
            self._in_doubt = True
            self._election.resign(self._holder)
            self._in_doubt = False
        self._leader_telemetry.gauge("oah_leader", 0)
        return CAMPAIGN_INTERVAL

    def _is_cut_off(self) -> bool:
        """Return whether a store is unreachable. A leader first waits for one lease, to outlast a short outage."""
        since = self._cut_off_since()
        patience = self._lease.total_seconds() if self._held else 0.0
        return since is not None and self._boottime() - since >= patience

    def _has_hung_pass(self) -> bool:
        with self._lock:
            oldest = min(self._pass_start_times.values(), default=None)
        return oldest is not None and self._boottime() - oldest > self._lease.total_seconds()

    def _become_leader(self) -> None:
        self._held = True
        log.info("leader", extra={"holder": self._holder})
        self._on_gain()

    def _step_down(self) -> None:
        self._held = False
        self._valid_until = 0.0
        log.warning("no longer leader", extra={"holder": self._holder})
        self._leader_telemetry.gauge("oah_leader", 0)
        self._on_loss()
