"""Shut down a worker gracefully.

The worker stops claiming, lets runs finish within the grace period, and by default releases the rest without penalty.
Runs that wait for an answer are released within seconds. It then closes all agents. Drain commands reuse these steps
while the worker keeps running.
"""

import contextlib
import logging
import math
import threading
from collections.abc import Callable, Sequence
from datetime import timedelta

from oah.core.model.fleet.drain import AtDeadline
from oah.core.model.ids import WorkerId
from oah.errors import OahError
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.store.store import Store
from oah.ports.terminal import AgentHost
from oah.runtime.component import Component
from oah.runtime.threads import start_thread
from oah.services.recovery.recover import RecoverOwners
from oah.worker.capacity.slots import Slots
from oah.worker.control.drain import DrainController, interrupt_assignments
from oah.worker.control.open_questions import OpenQuestions
from oah.worker.dispatch.claimer import Claimer
from oah.worker.dispatch.settler import Settler
from oah.worker.dispatch.warm_agent_evictor import WarmAgentEvictor
from oah.worker.execution.hooks import HookRunner
from oah.worker.leases.renewal import HealthMonitor
from oah.worker.rules import WorkerRules
from oah.worker.sole_session import SoleSession
from oah.worker.state.assignments import Drain
from oah.worker.state.lifecycle import Lifecycle
from oah.worker.state.waiting_runs import WaitingRuns
from oah.worker.state.warm_agents import WarmAgents
from oah.worker.unsaved_files import UnsavedFiles

log = logging.getLogger(__name__)

TICK_SECONDS = 0.25
"""Seconds between the main loop's progress reports to the health monitor."""

CLAIM_TIMEOUT_SECONDS = 5.0
"""Seconds to wait for an in-flight claim or start. After that, its leases are left to expire."""

FLUSH_TIMEOUT_SECONDS = 10.0
"""Seconds to wait for outcomes to be recorded."""

SAVE_TIMEOUT_SECONDS = 20.0
"""Seconds to wait for the snapshots that failed earlier."""

HOOK_TIMEOUT_SECONDS = 5.0
"""Seconds to wait for the hooks of finished runs."""

JOIN_TIMEOUT_SECONDS = 3.0
"""Seconds to wait for component threads. A thread stuck in a store call is abandoned and starts no more work."""

KILL_TIMEOUT_SECONDS = 30.0
"""Seconds to wait for slots to finish after their agents are closed."""


class WorkerShutdown:
    """Runs the shutdown sequence on the main thread, reporting progress to the health monitor.

    Waiting for slots ends early after a crash. `grace` returns the current grace period, which a second
    signal shortens.
    """

    def __init__(
        self,
        health: HealthMonitor,
        claimer: Claimer,
        settler: Settler,
        slots: Slots,
        waiting: WaitingRuns,
        parked: WarmAgents,
        evictor: WarmAgentEvictor,
        hooks: HookRunner,
        *,
        agent_host: AgentHost,
        clock: Clock,
        on_drain: Callable[[], None],
        recover: RecoverOwners,
        rules: WorkerRules,
        sole_session: SoleSession | None,
        store: Store,
        witness_broker: Broker,
        worker_id: WorkerId,
        unsaved: UnsavedFiles,
        lifecycle: Lifecycle,
        grace: Callable[[], timedelta],
    ) -> None:
        self._agent_host = agent_host
        self._clock = clock
        self._sole_session = sole_session
        self._witness_broker = witness_broker
        self._worker_id = worker_id
        self._health = health
        self._claimer = claimer
        self._settler = settler
        self._slots = slots
        self._waiting = waiting
        self._warm_agents = parked
        self._evictor = evictor
        self._hooks = hooks
        self._unsaved = unsaved
        self._lifecycle = lifecycle
        self._grace = grace
        self.drains = DrainController(
            lifecycle=lifecycle,
            working=lambda: slots.working,
            empty=lambda: self._is_empty,
            stop_claims=self.stop_claims,
            end_parked=self._close_warm_agents,
            end_waiting=self._end_waiting,
            clock=clock,
            on_drain=on_drain,
            rules=rules,
        )
        self.questions = OpenQuestions(
            waiting, may_release=lambda: self.drains.requeues_on_signal, clock=clock, recover=recover, store=store
        )

    def __call__(self, components: Sequence[Component]) -> None:
        """Drain the worker, record the outcomes, then stop the components in the given order."""
        started_at = self._clock.monotonic()
        self._claimer.intake.draining = True
        self.questions.begin_shutdown()
        log.info("worker %s drains", self._worker_id)
        # An in-flight start may still produce an assignment.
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
        self._end_waiting(action)  # include questions that were just recorded
        self._close_warm_agents()
        # A session stays owned until its lease expires, unless its eviction in another thread is recorded too.
        self._wait_until(lambda: not self._warm_agents.is_evicting, KILL_TIMEOUT_SECONDS)
        self.wait_idle(KILL_TIMEOUT_SECONDS)
        self._flush()
        self._retry_snapshots(started_at)
        self._wait_until(lambda: self._hooks.idle, HOOK_TIMEOUT_SECONDS)
        self._stop_components(components)
        self._agent_host.stop()
        with contextlib.suppress(OahError):
            self._witness_broker.deregister_worker(self._worker_id)

    @property
    def _is_empty(self) -> bool:
        """Whether no claims, runs or warm agents remain. Work blocked by a store outage is ignored."""
        done = self._settler.idle or self._settler.stuck
        claims = self._claimer.busy and not self._claimer.intake.is_backing_off
        return not (claims or self._slots.working or len(self._waiting) or len(self._warm_agents)) and done

    def wait_idle(self, limit: float | None) -> bool:
        """Wait up to `limit` seconds for all runs to end, and return whether they did.

        None uses the grace period, which a second signal or a drain deadline can shorten.
        """
        started_at = self._clock.monotonic()
        while not self._slots.wait_idle(TICK_SECONDS) or len(self._waiting):
            self._health.report_progress()
            if not self._slots.working:  # questions can still be answered during the grace period
                threading.Event().wait(TICK_SECONDS)
            longest = limit if limit is not None else 0.0 if self.drains.expired else self._grace().total_seconds()
            if self._clock.monotonic() - started_at >= longest or self._lifecycle.crash is not None:
                return False
        return True

    def stop_claims(self) -> None:
        """Stop claiming, and do not start sessions that are already claimed."""
        self._claimer.intake.stopped = True

    def _end_waiting(self, at_deadline: AtDeadline | None) -> None:
        """End waiting runs, which cannot move mid-turn."""
        for assignment in self._waiting.all():
            assignment.stop(Drain(at_deadline))
            self._waiting.end(assignment)

    def _close_warm_agents(self) -> None:
        """Close all warm agents concurrently, reporting progress while they use their grace period."""
        threads = [start_thread(self._evictor.evict, args=([s],)) for s in self._warm_agents.sessions()]
        for thread in threads:
            while thread.is_alive():
                self._health.report_progress()
                thread.join(TICK_SECONDS)

    def _flush(self) -> None:
        """Wait for outcomes to reach SQL, or spool them to disk during an outage.

        The next incarnation delivers spooled outcomes, and Redis leases expire by themselves.
        """
        self._wait_until(lambda: self._settler.idle or self._settler.stuck, FLUSH_TIMEOUT_SECONDS)
        if not self._settler.idle:
            log.warning("the database or Redis is unavailable; saving finished results to disk")
            self._settler.spool_pending()

    def _retry_snapshots(self, shutdown_at: float) -> None:
        """Give failed snapshots a last try, because this disk may end with the worker.

        A single-use worker's disk certainly does, so that worker waits out an outage for the rest of its grace period.
        """
        thread = start_thread(self._unsaved.retry, name="last-saves")
        self._wait_until(lambda: not thread.is_alive(), SAVE_TIMEOUT_SECONDS)

        def is_over() -> bool:
            is_late = self._clock.monotonic() - shutdown_at >= self._grace().total_seconds()
            return is_late or self._lifecycle.crash is not None or not self._unsaved.is_waiting()

        if self._sole_session is not None:
            self._wait_until(is_over, math.inf)

    def _stop_components(self, components: Sequence[Component]) -> None:
        for component in components:
            component.stop(timedelta(0))
        started_at = self._clock.monotonic()
        for component in components:
            left = JOIN_TIMEOUT_SECONDS - (self._clock.monotonic() - started_at)
            component.join(timedelta(seconds=max(left, 0.0)))

    def _wait_until(self, done: Callable[[], bool], seconds: float) -> None:
        """Wait for a condition or the timeout, reporting progress to the health monitor."""
        started_at = self._clock.monotonic()
        while not done() and self._clock.monotonic() - started_at < seconds:
            self._health.report_progress()
            threading.Event().wait(0.02)
