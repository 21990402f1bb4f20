"""How a worker ends: no more claims; what runs may finish within the grace; the rest is released with nothing counted
against it; nothing is left behind. Also what a drain by command needs of it, while the worker serves on.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable, Sequence
from datetime import timedelta

from oah.core.model.drain import AtDeadline
from oah.errors import OahError
from oah.runtime.component import Component
from oah.worker.claimer import Claimer
from oah.worker.context import WorkerContext
from oah.worker.draining import DrainController, interrupt_assignments
from oah.worker.hooks import HookRunner
from oah.worker.keeper import WarmAgentEvictor
from oah.worker.parked import WarmAgents
from oah.worker.settler import Settler
from oah.worker.slots import Slots
from oah.worker.waiting import WaitingRuns
from oah.worker.witnesses import HealthMonitor

log = logging.getLogger(__name__)

TICK_SECONDS = 0.25
"""Seconds between two answers of the main loop to the watchdog."""

CLAIM_TIMEOUT_SECONDS = 5.0
"""Seconds that a drain waits for a claim or a start that is under way; later ones are left to their lease."""

FLUSH_TIMEOUT_SECONDS = 10.0
"""Seconds that a drain waits for outcomes to be recorded."""

HOOK_TIMEOUT_SECONDS = 5.0
"""Seconds that a drain waits for hooks of runs that have ended."""

JOIN_TIMEOUT_SECONDS = 3.0
"""Seconds that a drain waits for its threads: one that hangs in a store is left behind, it starts nothing any more."""

KILL_TIMEOUT_SECONDS = 30.0
"""Seconds that a drain waits for slots whose agents were ended."""


class WorkerShutdown:
    """``__call__`` is the last thing that the main loop does; it answers the watchdog meanwhile. ``crashed``: nothing
    more is waited for. ``grace``: how long what runs may go on, which a second signal makes shorter."""

    def __init__(
        self,
        context: WorkerContext,
        health: HealthMonitor,
        claimer: Claimer,
        settler: Settler,
        slots: Slots,
        waiting: WaitingRuns,
        parked: WarmAgents,
        evictor: WarmAgentEvictor,
        hooks: HookRunner,
        *,
        crashed: Callable[[], bool],
        grace: Callable[[], timedelta],
    ) -> None:
        self._context = context
        self._health = health
        self._claimer = claimer
        self._settler = settler
        self._slots = slots
        self._waiting = waiting
        self._warm_agents = parked
        self._evictor = evictor
        self._hooks = hooks
        self._crashed = crashed
        self._grace = grace
        self.drains = DrainController(
            context,
            working=lambda: slots.working,
            empty=lambda: self._is_empty,
            stop_claims=self.stop_claims,
            end_parked=self._close_warm_agents,
            end_waiting=self._end_waiting,
        )

    def __call__(self, components: Sequence[Component]) -> None:
        """``parts``: in the order in which they are told to stop, once everything is recorded."""
        self._claimer.draining = True
        log.info("worker %s drains", self._context.worker_id)
        # A start under way may still bring an assignment.
        self._wait_until(lambda: not self._claimer.busy, CLAIM_TIMEOUT_SECONDS)
        self._close_warm_agents()
        self.wait_idle(None)
        self.stop_claims()
        self._wait_until(lambda: not self._claimer.busy, CLAIM_TIMEOUT_SECONDS)
        action = self.drains.deadline_action
        interrupt_assignments(self._slots.working, action)
        self._end_waiting(action)
        self.wait_idle(KILL_TIMEOUT_SECONDS)
        self._flush()
        self._end_waiting(action)  # also of those whose last turn was recorded just now
        self._close_warm_agents()
        self.wait_idle(KILL_TIMEOUT_SECONDS)
        self._flush()
        self._wait_until(lambda: self._hooks.idle, HOOK_TIMEOUT_SECONDS)
        self._stop_components(components)
        self._context.agent_host.stop()
        with contextlib.suppress(OahError):
            self._context.witness_broker.deregister_worker(self._context.worker_id)

    @property
    def _is_empty(self) -> bool:
        """Nothing runs, waits or is kept, and what has ended is recorded, or a store is away."""
        done = self._settler.idle or self._settler.stuck
        claims = self._claimer.busy and not self._claimer.backing_off
        return not (claims or self._slots.working or len(self._waiting) or len(self._warm_agents)) and done

    def wait_idle(self, limit: float | None) -> bool:
        """Wait for the slots so many seconds; None: the grace, which a second signal or a drain makes shorter."""
        started_at = self._context.clock.monotonic()
        while not self._slots.wait_idle(TICK_SECONDS) or len(self._waiting):
            self._health.report_progress()
            if not self._slots.working:  # people may answer until the grace is over
                threading.Event().wait(TICK_SECONDS)
            longest = limit if limit is not None else 0.0 if self.drains.expired else self._grace().total_seconds()
            if self._context.clock.monotonic() - started_at >= longest or self._crashed():
                return False
        return True

    def stop_claims(self) -> None:
        """Nothing that was claimed is started any more."""
        self._claimer.stopped = True

    def _end_waiting(self, said: AtDeadline | None) -> None:
        """A conversation cannot move in the middle of a turn: unless somebody has said what becomes of the run, it is
        the recovery policy's."""
        for assignment in self._waiting.all():
            assignment.drained = said
            assignment.give_back = True
            self._waiting.end(assignment)

    def _close_warm_agents(self) -> None:
        """All at once, and without keeping the main loop from answering: an agent that ends slowly takes its grace."""
        threads = [
            threading.Thread(target=self._evictor.evict, args=([s],), daemon=True) for s in self._warm_agents.sessions()
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            while thread.is_alive():
                self._health.report_progress()
                thread.join(TICK_SECONDS)

    def _flush(self) -> None:
        """What has ended is recorded: in SQL, or on this machine's disk for the next incarnation. A store that is away
        is not waited for: SQL hears of it then, and a lease in Redis ends by itself."""
        self._wait_until(lambda: self._settler.idle or self._settler.stuck, FLUSH_TIMEOUT_SECONDS)
        if not self._settler.idle:
            log.warning("a store is away: what has ended is kept here")
            self._settler.spool_pending()

    def _stop_components(self, components: Sequence[Component]) -> None:
        for component in components:
            component.stop(timedelta(0))
        started_at = self._context.clock.monotonic()
        for component in components:
            left = JOIN_TIMEOUT_SECONDS - (self._context.clock.monotonic() - started_at)
            component.join(timedelta(seconds=max(left, 0.0)))

    def _wait_until(self, done: Callable[[], bool], seconds: float) -> None:
        """At most so long, answering the watchdog."""
        started_at = self._context.clock.monotonic()
        while not done() and self._context.clock.monotonic() - started_at < seconds:
            self._health.report_progress()
            threading.Event().wait(0.02)
