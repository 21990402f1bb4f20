"""Build the components that obey commands, report to the fleet, and drain or retire a worker."""

import contextlib
import logging
from collections.abc import Callable
from datetime import timedelta

from oah.core.model.fleet.worker import WorkerUse
from oah.core.policy.fleet.pressure import Resource
from oah.errors import Unavailable
from oah.runtime.loop import Loop
from oah.worker.context import WorkerContext
from oah.worker.control.child_waits import ChildWaitHandler
from oah.worker.control.commands import CommandHandler
from oah.worker.control.cordons import CordonState
from oah.worker.control.pool_release import PoolRelease
from oah.worker.control.retirement import Retirement
from oah.worker.control.run_commands import RunCommandHandler
from oah.worker.control.shutdown import WorkerShutdown
from oah.worker.control.sleep import SleepTimer
from oah.worker.execution.checkpoints import export_checkpoint_age
from oah.worker.heartbeat import send_heartbeat
from oah.worker.subsystems.capacity import Capacity
from oah.worker.subsystems.dispatch import Dispatch
from oah.worker.subsystems.execution import Execution
from oah.worker.subsystems.leases import Leases
from oah.worker.subsystems.shared import Shared
from oah.worker.suspects import Steadiness
from oah.worker.unsaved_files import UnsavedFiles

log = logging.getLogger(__name__)


class Control:
    """A worker's commands, heartbeat and shutdown. `grace` returns the current grace period of a shutdown."""

    def __init__(
        self,
        context: WorkerContext,
        shared: Shared,
        capacity: Capacity,
        dispatch: Dispatch,
        execution: Execution,
        leases: Leases,
        *,
        grace: Callable[[], timedelta],
    ) -> None:
        self._context = context
        self._shared = shared
        self._capacity = capacity
        self._dispatch = dispatch
        self._execution = execution
        self._started_at = context.clock.now()
        self._is_shutdown_recorded = False
        signals, table, slots, waiting = shared.signals, shared.table, capacity.slots, shared.waiting
        self.shutdown = WorkerShutdown(
            leases.health,
            dispatch.claimer,
            dispatch.settler,
            slots,
            waiting,
            shared.warm_agents,
            dispatch.evictor,
            execution.hooks,
            agent_host=context.agent_host,
            clock=context.clock,
            on_drain=context.on_drain,
            recover=context.recover,
            rules=context.rules,
            sole_session=context.sole_session,
            store=context.store,
            witness_broker=context.witness_broker,
            worker_id=context.worker_id,
            unsaved=execution.unsaved,
            lifecycle=shared.lifecycle,
            grace=grace,
        )
        self._sleep_timer = SleepTimer(
            clock=context.clock,
            has_viewer=context.has_viewer,
            ids=context.ids,
            profile=context.profile,
            recover=context.recover,
            rules=context.rules,
            store=context.store,
            waiting=waiting,
            drains=self.shutdown.drains,
            draining=lambda: shared.lifecycle.is_leaving,
            memory_pressure=lambda: Resource.MEMORY in capacity.scaler.pressure.names,
        )
        self._child_waits = ChildWaitHandler(
            table, slots, waiting, broker=context.broker, epochs=context.epochs, freed=signals.slot_freed
        )
        self.run_commands = RunCommandHandler(
            table,
            slots,
            dispatch.evictor,
            clock=context.clock,
            profile=context.profile,
            store=context.store,
            waiting=waiting.all,
            lend=self._child_waits.lend,
            on_events=dispatch.notifier.notify_events,
        )
        self.cordons = CordonState(
            clock=context.clock,
            host=context.host,
            name=context.name,
            store=context.store,
            on_change=dispatch.gate.cordon,
        )
        self.commands = CommandHandler(
            shared.intake,
            self.cordons,
            self.shutdown.drains,
            self.run_commands,
            resources=context.resources,
            store=context.store,
            worker_id=context.worker_id,
            rollout=dispatch.rollout,
            on_uncordon=execution.retry_withdrawn_work,
            stopping=lambda: shared.lifecycle.is_stopping,
        )
        self._retirement = self._build_retirement(execution.unsaved)
        self._release_loops = self._build_release_loops()
        self._steadiness = Steadiness(context.clock, context.rules.lease)
        signals.capacity_checked.connect(self._steadiness.tick)
        heartbeat_loop = shared.build_loop("heartbeat", self.beat, context.rules.heartbeat)
        waiting_loop = shared.build_loop("waiting", self._poll_waiting)
        self.loops = [heartbeat_loop, waiting_loop, *self._release_loops]
        if self._retirement is not None:
            self.loops.append(shared.build_loop("retirement", self._retirement))
        signals.status_changed.connect(heartbeat_loop.wake)
        signals.waiting_changed.connect(waiting_loop.wake)
        signals.control_notified.connect(self._poll_commands)
        signals.parked.connect(self.run_commands.on_parked)
        signals.cordon_needed.connect(self._cordon_self)

    def resume_sole_session(self) -> None:
        """Let a single-use worker that has restarted continue its session."""
        if self._retirement is not None:
            self._retirement.resume_after_restart()

    def release_removed_pools(self) -> None:
        """Give up the sessions of pools that the worker no longer serves."""
        for loop in self._release_loops:
            loop.wake()

    def report(self) -> None:
        """Send a heartbeat to the registry. Raises `Unavailable`."""
        shared, capacity = self._shared, self._capacity
        send_heartbeat(
            self._context,
            shared.lifecycle.describe(is_working=bool(capacity.slots.working)),
            capacity.scaler,
            capacity.room,
            suspects=shared.table.suspects,
            cleared=shared.table.cleared,
            steady_for=self._steadiness.measure(),
            undeleted=self._execution.undeleted,
            parked=len(shared.warm_agents) + len(shared.waiting),
            cordoned=shared.intake.cordoned,
            cordon=self.cordons.stored,
            draining=shared.lifecycle.is_leaving,
            drain=self.shutdown.drains.plan,
            started_at=self._started_at,
            waits=self._dispatch.claimer.starter.waits,
        )

    def beat(self) -> None:
        """Record a shutdown and send a heartbeat, then poll commands and cordons in case a notification was lost.

        Each step runs even if an earlier one fails.
        """
        active = [*self._capacity.slots.working, *self._shared.waiting.all()]
        export_checkpoint_age(active, self._context.clock, self._context.telemetry)
        ordered = (self._record_shutdown, self.report, self.commands, self.cordons, self._dispatch.rollout)
        with contextlib.ExitStack() as steps:
            if not self._shared.lifecycle.is_leaving:
                steps.callback(self._execution.hooks.take_owed)
            for step in reversed(ordered):
                steps.callback(step)

    def _record_shutdown(self) -> None:
        """Record an orderly shutdown in SQL, so that the runs use no recovery attempt if the machine then vanishes."""
        lifecycle = self._shared.lifecycle
        if lifecycle.is_stopping and lifecycle.crash is None and not self._is_shutdown_recorded:
            self._context.store.recovery.record_shutdown(self._context.worker_id)
            self._is_shutdown_recorded = True

    def _poll_commands(self) -> None:
        if len(self._shared.waiting):
            self._shared.signals.waiting_changed()
        with contextlib.suppress(Unavailable):
            self.commands()

    def _poll_waiting(self) -> None:
        self._sleep_timer()
        self.shutdown.questions()
        self._child_waits()

    def _cordon_self(self, reason: str) -> None:
        log.error("cordoned: %s", reason)
        self.cordons.cordon_until_restart()

    def _build_retirement(self, unsaved: UnsavedFiles) -> Retirement | None:
        context, shared = self._context, self._shared
        sole = context.sole_session
        if sole is None:
            return None

        def must_leave() -> bool:
            # A broken worker leaves its session to a new one, unless it has the only copy of the files.
            is_replaceable = bool(context.broken_profiles.withdrawn) and sole.use is not WorkerUse.UNSAVED
            return shared.lifecycle.is_leaving or is_replaceable

        retirement = Retirement(
            sole,
            shared.table,
            self._capacity.slots,
            broker=context.broker,
            clock=context.clock,
            epochs=context.epochs,
            homes=context.homes,
            place=context.place,
            profile=context.profile,
            rules=context.rules,
            store=context.store,
            unsaved=unsaved,
            is_accepting=lambda: shared.intake.accepting and not must_leave(),
            is_leaving=lambda: shared.intake.cordoned or must_leave(),
            on_change=self._dispatch.gate.notify_change,
        )
        shared.signals.assignment_ended.connect(lambda _: retirement.record_activity())
        return retirement

    def _build_release_loops(self) -> list[Loop]:
        if self._context.served_pools is None:
            return []
        release = PoolRelease(
            pools=self._context.served_pools,
            leases=self._shared.table,
            slots=self._capacity.slots,
            waiting=self._shared.waiting,
            warm_agents=self._shared.warm_agents,
            deadline_action=lambda: self.shutdown.drains.deadline_action,
        )
        return [self._shared.build_loop("pools", release)]
