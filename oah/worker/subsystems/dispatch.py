"""Build the components that claim sessions, start their runs and record the outcomes."""

import threading
from datetime import timedelta

from oah.core.model.fleet.worker import WorkerState
from oah.runtime.loop import Loop
from oah.runtime.signal import Signal
from oah.services.dispatch.claim import ClaimSessions
from oah.services.dispatch.settle import SettleRuns
from oah.worker.context import WorkerContext
from oah.worker.control.rollout_membership import RolloutMembership
from oah.worker.dispatch.balancer import Balancer
from oah.worker.dispatch.claim_gate import ClaimGate
from oah.worker.dispatch.claim_planner import ClaimPlanner
from oah.worker.dispatch.claimer import Claimer
from oah.worker.dispatch.listener import DispatchListener
from oah.worker.dispatch.notifier import Notifier
from oah.worker.dispatch.question_recorder import QuestionRecorder
from oah.worker.dispatch.return_recorder import ReturnRecorder
from oah.worker.dispatch.run_starter import RunStarter
from oah.worker.dispatch.settler import Settler
from oah.worker.dispatch.warm_agent_evictor import WarmAgentEvictor
from oah.worker.dispatch_loop import DispatchLoop
from oah.worker.liveness import LivenessCheck
from oah.worker.subsystems.capacity import Capacity
from oah.worker.subsystems.shared import Shared


class Dispatch:
    """A worker's way to and from the queue.

    Attributes:
        threads: The settler's thread and the claimer's, or one for both.
        gate: Stops and resumes claims.
    """

    def __init__(self, context: WorkerContext, shared: Shared, capacity: Capacity) -> None:
        self._shared = shared
        self._scaler = capacity.scaler
        self._preflight = context.preflight
        self._pressure_lock = threading.Lock()
        signals, table, intake = shared.signals, shared.table, shared.intake
        names = ("engine",) if context.single_dispatch_loop else ("settler", "claimer")
        self.threads = [DispatchLoop(name) for name in names]
        settle_thread, claim_thread = self.threads[0], self.threads[-1]
        batch_settled: Signal[[]] = Signal()
        caught_up: Signal[[]] = Signal()
        run_due: Signal[[timedelta]] = Signal()
        self.liveness = LivenessCheck(context.clock, self.threads, limit=context.rules.stuck)
        self.notifier = Notifier(
            broker=context.broker, clock=context.clock, epochs=context.epochs, telemetry=context.telemetry
        )
        self.rollout = RolloutMembership(
            broker=context.broker,
            serving=context.serving,
            store=context.store,
            worker_id=context.worker_id,
            on_change=self._allow_released_runs,
        )
        service = SettleRuns(context.store, context.broker, context.epochs, context.telemetry)
        questions = QuestionRecorder(
            table, shared.waiting, service, profile=context.profile, store=context.store, telemetry=context.telemetry
        )
        returns = ReturnRecorder(
            table,
            service,
            recover=context.recover,
            store=context.store,
            worker_id=context.worker_id,
            drains_for_rollout=lambda: self.rollout.is_member and shared.lifecycle.is_leaving,
        )
        self.settler = Settler(
            table,
            shared.warm_agents,
            service=service,
            questions=questions,
            returns=returns,
            clock=context.clock,
            epochs=context.epochs,
            outcomes=context.outcomes,
            rules=context.rules,
            store=context.store,
            telemetry=context.telemetry,
            worker_id=context.worker_id,
            wake=settle_thread.wake,
            on_work_ready=signals.work_ready,
            on_events=self.notifier.notify_events,
            on_attempt_settled=signals.attempt_settled,
            on_parked=signals.parked,
            on_batch_settled=batch_settled,
        )
        balancer = Balancer(
            capacity.room,
            broker=context.broker,
            clock=context.clock,
            pool=context.pool,
            rules=context.rules,
            worker_id=context.worker_id,
            is_accepting=lambda: intake.accepting and not intake.is_backing_off,
            takes_resumed=lambda: intake.takes_released and not table.suspects,
            wake=claim_thread.wake,
            retry_claim=signals.work_ready,
        )
        starter = RunStarter(
            table,
            capacity.slots,
            shared.waiting,
            stopped=lambda: intake.stopped,
            report_progress=claim_thread.report_progress,
            on_started=self.notifier.notify_started,
            broker=context.broker,
            clock=context.clock,
            epochs=context.epochs,
            place=context.place,
            rules=context.rules,
            sole_session=context.sole_session,
            store=context.store,
            telemetry=context.telemetry,
            worker_id=context.worker_id,
        )
        planner = ClaimPlanner(
            table,
            capacity.slots,
            avoided=context.avoided,
            claim_rules=context.claim_rules,
            clock=context.clock,
            ids=context.ids,
            rules=context.rules,
            serving=context.serving,
            sole_session=context.sole_session,
            worker_id=context.worker_id,
            intake=intake,
            waiting=shared.waiting,
            shares=capacity.shares,
            balancer=balancer,
        )
        self.claimer = Claimer(
            table,
            capacity.slots,
            claim=ClaimSessions(context.broker, context.epochs, context.telemetry),
            starter=starter,
            planner=planner,
            clock=context.clock,
            rules=context.rules,
            serving=context.serving,
            intake=intake,
            wake=claim_thread.wake,
            waiting=shared.waiting,
            shares=capacity.shares,
            balancer=balancer,
            on_full=capacity.scaler_loop.wake,
            on_due=run_due,
            on_caught_up=caught_up,
            may_open=lambda: capacity.scaler.may_open,
            unsettled=lambda: self.settler.unsettled,
        )
        self.listener = DispatchListener(
            self.claimer,
            broker=context.broker,
            clock=context.clock,
            promote=context.promote,
            rules=context.rules,
            serving=context.serving,
            worker_id=context.worker_id,
            on_control=signals.control_notified,
        )
        gate_changed: Signal[[]] = Signal()
        self.gate = ClaimGate(self.claimer, self.listener, changed=gate_changed)
        self.evictor = WarmAgentEvictor(
            table,
            capacity.slots,
            self.settler,
            broker=context.broker,
            clock=context.clock,
            epochs=context.epochs,
            free_disk_space=context.free_disk_space,
            homes=context.homes,
            machine=context.machine,
            preflight=context.preflight,
            profile=context.profile,
            rules=context.rules,
            store=context.store,
            telemetry=context.telemetry,
            worker_id=context.worker_id,
            warm_agents=shared.warm_agents,
            is_accepting=lambda: self.gate.accepting,
            scaler=capacity.scaler,
            cordon=signals.cordon_needed,
        )
        self.loops = [
            shared.build_loop("keeper", self.evictor),
            shared.build_loop("disk", self.evictor.free_disk_space),
            *self._build_check_loops(),
        ]
        settle_thread.add_tasks(self.settler)
        claim_thread.add_tasks(self.claimer, balancer)
        batch_settled.connect(claim_thread.wake, self.gate.use_spare_capacity)
        caught_up.connect(self.gate.use_spare_capacity)
        run_due.connect(self.listener.wake_within)
        gate_changed.connect(signals.status_changed, balancer.mark_changed)
        self._connect(balancer)

    def failed_checks(self) -> list[str]:
        """Return the error message of each failed preflight check."""
        return [] if self._preflight is None else [error.message for error in self._preflight.failures.values()]

    def _connect(self, balancer: Balancer) -> None:
        signals = self._shared.signals
        signals.work_ready.connect(self.claimer.notify_work)
        signals.slot_freed.connect(self.gate.on_slot_freed, balancer.mark_changed)
        signals.slots_opened.connect(self.gate.notify_change)
        signals.capacity_checked.connect(balancer.mark_changed)
        signals.pressure_changed.connect(self._update_pressure)
        signals.agent_closed.connect(self.evictor.on_agent_closed)
        signals.profiles_changed.connect(self._follow_profiles)

    def _build_check_loops(self) -> list[Loop]:
        preflight = self._preflight
        if preflight is None:
            return []
        loop = self._shared.build_loop("checks", preflight.check_if_due, preflight.interval)
        preflight.add_change_callback(self._update_pressure)
        preflight.add_change_callback(loop.wake)
        return [loop]

    def _update_pressure(self, *, under: bool = False) -> None:
        """Stop claiming while a resource is under pressure or a check fails. Two threads report these."""
        with self._pressure_lock:
            self.gate.set_pressure(under=under or bool(self._scaler.pressure or self.failed_checks()))

    def _follow_profiles(self) -> None:
        if self._shared.lifecycle.phase is WorkerState.IDLE:
            self._shared.signals.status_changed()
            self.listener.restart_wait()

    def _allow_released_runs(self, *, takes_released: bool) -> None:
        self._shared.intake.takes_released = takes_released
        self._shared.signals.work_ready()
