"""Run a worker's lifecycle. `subsystems` builds its components.

A worker moves from `starting` to `idle` or `busy`, and finally to `stopping`. Before the first claim, it kills the
agents left by earlier workers with its name, writes the outcomes that those workers saved on disk to SQL, and recovers
their runs. On shutdown it stops claiming, lets runs finish within the grace period and by default requeues the rest
without counting a failure.

Its main threads are these:

- The listener blocks on Redis until work or a command arrives.
- The claimer starts runs, and the settler writes their output and outcomes. On SQLite they share a thread.
- Each slot drives one agent. It uses SQL for related work such as message delivery, but never starts or settles a run.
- One thread renews the leases in Redis and another the liveness marks in SQL, so one outage cannot block both.
- Each turn that takes checkpoints has a thread for them. Each warm agent that reports its state has one that sleeps
  until the program writes, and interrupts a turn between runs.
- One thread each reads all terminals, polls for answers, repeats failed snapshots, scales the slots and sends the
  heartbeat. The proxy starts with the first session that needs it.
"""

import contextlib
import logging

from oah.core.model.fleet.worker import WorkerState, describe_pressure
from oah.core.model.ids import WorkerId
from oah.errors import Unavailable
from oah.ports.terminal import HostLost
from oah.runtime.component import Component, ThreadComponent
from oah.worker.context import WorkerContext
from oah.worker.control.shutdown import TICK_SECONDS
from oah.worker.startup import prepare_worker
from oah.worker.subsystems.capacity import Capacity
from oah.worker.subsystems.control import Control
from oah.worker.subsystems.dispatch import Dispatch
from oah.worker.subsystems.execution import Execution
from oah.worker.subsystems.leases import Leases
from oah.worker.subsystems.shared import Shared

log = logging.getLogger(__name__)


class Worker(ThreadComponent):
    """The worker component. Its thread runs the main loop."""

    def __init__(self, context: WorkerContext) -> None:
        super().__init__("worker")
        self._context = context
        self.shared = shared = Shared(context)
        self.capacity = capacity = Capacity(context, shared)
        self.dispatch = dispatch = Dispatch(context, shared, capacity)
        self.execution = execution = Execution(context, shared, capacity, dispatch)
        self.leases = leases = Leases(context, shared, capacity, dispatch, execution)
        self.control = Control(context, shared, capacity, dispatch, execution, leases, grace=lambda: self.grace)
        self._loops = [*leases.loops, *self.control.loops, *capacity.loops, *dispatch.loops, *execution.loops]
        shared.signals.require_receivers()

    @property
    def id(self) -> WorkerId:
        """The ID of this worker process. It changes with every restart."""
        return self._context.worker_id

    def unready_reasons(self) -> list[str]:
        """Return the reasons why the readiness probe fails, apart from the state of SQL and Redis."""
        lifecycle = self.shared.lifecycle
        reasons = self.dispatch.failed_checks()
        reasons += [f"the {loop.name} loop is failing: {loop.last_error}" for loop in self._loops if loop.failures]
        if lifecycle.phase is not WorkerState.IDLE:
            reasons.append(f"the worker is {lifecycle.phase}")
        elif lifecycle.is_leaving:
            reasons.append("the worker is draining")
        if not self._context.serving.served_lanes:
            reasons.append("the worker can serve none of its profiles; `oah worker show` lists the reasons")
        if (pressure := self.capacity.scaler.pressure) and not self.capacity.slots.working:
            reasons.append(describe_pressure(pressure.names))
        return reasons

    def run(self) -> None:
        """Run startup recovery, serve until stopped, then shut down."""
        lifecycle = self.shared.lifecycle
        self.mark_started()
        self._prepare()
        if self.stopping.is_set():
            self._context.agent_host.stop()
            return
        self._start_serving()
        while not self.stopping.wait(TICK_SECONDS) and lifecycle.crash is None:
            self.leases.health.report_progress()
            self.control.shutdown.drains()
        self._shut_down()
        if lifecycle.crash is not None:
            raise lifecycle.crash

    def follow_pools(self) -> None:
        """Apply a change of `served_pools`: claim from the current pools, and release the sessions of removed pools."""
        self.capacity.shares.set_lanes(self._context.serving.all_lanes)
        self.dispatch.gate.notify_change()
        self.control.release_removed_pools()

    def _prepare(self) -> None:
        self._context.profile_checks.start(self.shared.signals.profiles_changed)
        prepare_worker(
            self._context,
            self.dispatch.settler,
            self.stopping,
            host_lost=self._on_host_lost,
            refresh_deadlines=self.shared.signals.deadlines_changed,
            after_recovery=self.control.resume_sole_session,
            cordons=self.control.cordons,
        )
        self.capacity.estimate_memory()
        with contextlib.suppress(Unavailable):
            self.control.report()

    def _start_serving(self) -> None:
        dispatch = self.dispatch
        self.capacity.slots.start()
        components: list[Component] = [dispatch.notifier, *dispatch.threads, *self._loops, dispatch.listener]
        for component in components:
            component.add_exit_callback(self._on_component_exit)
            component.start()
        self._enter(WorkerState.IDLE)
        self._context.on_ready()
        log.info("worker %s serves %s", self.id, ", ".join(map(str, self._context.serving.served_lanes)))

    def _shut_down(self) -> None:
        dispatch = self.dispatch
        self._enter(WorkerState.STOPPING)
        self.control.shutdown((dispatch.listener, *self._loops, *reversed(dispatch.threads), dispatch.notifier))
        self.execution.close()
        self.capacity.slots.resize(0)  # The idle threads would keep the whole worker in memory.

    def _enter(self, phase: WorkerState) -> None:
        self.shared.lifecycle.phase = phase
        self.shared.signals.status_changed()

    def _on_host_lost(self, lost: HostLost) -> None:
        log.error("PTY host lost: %s (%d agents)", lost.reason, len(lost.agent_ids))
        self._context.telemetry.count("oah_agent_host_restarts_total")
        if lost.unkilled:
            self.shared.signals.cordon_needed(f"agents survived the loss of the PTY host: {', '.join(lost.unkilled)}")

    def _on_component_exit(self, part: Component) -> None:
        if part.failure is not None:
            self.shared.lifecycle.record_crash(part.failure)
