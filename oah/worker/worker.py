"""Assemble the worker's components and manage its lifecycle.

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

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta

from oah.core.model.fleet.worker import WorkerFilter, WorkerState, WorkerUse, describe_pressure
from oah.core.model.ids import SessionId, WorkerId
from oah.core.policy.fleet.pressure import Resource
from oah.errors import Unavailable
from oah.ports.store.types import RunTransitionResult
from oah.ports.terminal import HostLost
from oah.runtime.component import Component, ThreadComponent
from oah.runtime.loop import Backoff, Loop
from oah.worker.capacity.container_guard import GUARD_INTERVAL, ContainerGuard, DiskGuard
from oah.worker.capacity.lane_shares import LaneShares
from oah.worker.capacity.memory_forecast import PEER_SAMPLE, MemoryForecast
from oah.worker.capacity.room_meter import RoomMeter
from oah.worker.capacity.slot_scaler import SLOT_SCALE_INTERVAL, SlotScaler
from oah.worker.capacity.spare_keeper import SpareKeeper
from oah.worker.context import WorkerContext
from oah.worker.control.child_waits import ChildWaitHandler
from oah.worker.control.commands import CommandHandler
from oah.worker.control.cordons import CordonState
from oah.worker.control.pool_release import PoolRelease
from oah.worker.control.retirement import Retirement
from oah.worker.control.rollout_membership import RolloutMembership
from oah.worker.control.run_commands import RunCommandHandler
from oah.worker.control.shutdown import TICK_SECONDS, WorkerShutdown
from oah.worker.control.sleep import SleepTimer
from oah.worker.dispatch.balancer import Balancer
from oah.worker.dispatch.claim_gate import ClaimGate
from oah.worker.dispatch.claimer import Claimer
from oah.worker.dispatch.listener import DispatchListener
from oah.worker.dispatch.notifier import Notifier
from oah.worker.dispatch.settler import Settler
from oah.worker.dispatch.warm_agent_evictor import WarmAgentEvictor
from oah.worker.dispatch_loop import DispatchLoop
from oah.worker.execution.breakers import Breakers
from oah.worker.execution.checkpoints import export_checkpoint_age
from oah.worker.execution.executor import AttemptExecutor
from oah.worker.execution.hooks import HookRunner
from oah.worker.execution.program_breaker import ProgramBreaker
from oah.worker.execution.provider_access import ProviderAccess
from oah.worker.execution.worker_breakers import WorkerBreakers
from oah.worker.heartbeat import send_heartbeat
from oah.worker.leases.loss_handler import LeaseLossHandler
from oah.worker.leases.renewal import HealthMonitor, LeaseRenewer, LivenessMarker
from oah.worker.liveness import LivenessCheck
from oah.worker.startup import prepare_worker
from oah.worker.state.assignments import Assignment
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.waiting_runs import WaitingRuns
from oah.worker.state.warm_agents import WarmAgent, WarmAgents
from oah.worker.unsaved_files import UnsavedFiles

log = logging.getLogger(__name__)


class Worker(ThreadComponent):
    """The worker component. Its thread runs the main loop."""

    def __init__(self, context: WorkerContext) -> None:
        super().__init__("worker")
        self._context = context
        rules = context.rules
        self._started_at: datetime = context.clock.now()
        self._phase = WorkerState.STARTING
        self._crash: BaseException | None = None
        self._shutdown_recorded = False
        self._pressure_lock = threading.Lock()
        self.table = LeaseTable(lease=rules.lease, margin=rules.margin)
        self._dispatch_loops = (
            [DispatchLoop("engine")]
            if context.single_dispatch_loop
            else [DispatchLoop("settler"), DispatchLoop("claimer")]
        )
        self._notifier = Notifier(context)
        self._hooks = HookRunner(context, on_events=self._notifier.notify_events)
        self._health = HealthMonitor(context)
        self._build_state()
        self._build_dispatch()
        self._build_spares()
        self._build_execution()
        self._build_control()
        self._build_retirement()
        self._release_loops = self._build_pool_release()
        self._build_lease_renewal()
        self._loops = self._build_periodic_loops()
        self._configure_dispatch_loops()

    # Components are built in dependency order. A callback into a later component is a lambda or a method of this class.

    def _build_state(self) -> None:
        context, rules = self._context, self._context.rules
        self._waiting: WaitingRuns = WaitingRuns(
            context, self.table, finish=self._finish_waiting, on_work_ready=self._notify_work
        )
        self._warm_agents = WarmAgents(
            capacity=rules.parked,
            idle=rules.warm_idle,
            clock=context.clock,
            ended=self._on_agent_closed,
            may_end=self.table.unpark,
        )
        shares = LaneShares(
            context.all_lanes, context.slot_weight, slots=rules.slots, max_idle_slots=self._max_idle_slots
        )
        self._memory = MemoryForecast(context)
        self.slot_scaler: SlotScaler = SlotScaler(
            context,
            shares=shares,
            memory=self._memory,
            execute=self._execute,
            freed=self._on_slot_freed,
            crashed=self._on_slot_crash,
            on_pressure=self._update_pressure,
            is_accepting=lambda: self._claimer.accepting,
            resumable_profiles=self._waiting.resumable_profiles,
            ready_warm_profiles=self._ready_warm_profiles,
            on_slots_opened=self._on_slots_opened,
        )
        self._slots = self.slot_scaler.slots
        self._room = RoomMeter(context, self._slots, waiting=self._waiting, shares=shares, memory=self._memory)
        self._scaler_loop = self._build_loop("elastic", self._update_capacity, SLOT_SCALE_INTERVAL)

    def _build_dispatch(self) -> None:
        context = self._context
        settle_loop, claim_loop = self._dispatch_loops[0], self._dispatch_loops[-1]
        self._settler = Settler(
            context,
            self.table,
            self._warm_agents,
            wake=settle_loop.wake,
            drains_for_rollout=lambda: self._rollout.is_member and self._draining,
            waiting=self._waiting,
            on_work_ready=self._notify_work,
            on_events=self._notifier.notify_events,
            on_attempt_settled=self._hooks.after_run,
            on_parked=self._on_parked,
            on_batch_settled=self._on_batch_settled,
        )
        self._balancer = Balancer(
            context,
            self._room,
            is_accepting=lambda: self._claimer.accepting and not self._claimer.backing_off,
            wake=claim_loop.wake,
            retry_claim=self._notify_work,
        )
        self._claimer: Claimer = Claimer(
            context,
            self.table,
            self._slots,
            wake=claim_loop.wake,
            waiting=self._waiting,
            shares=self.slot_scaler.shares,
            balancer=self._balancer,
            on_full=self._scaler_loop.wake,
            on_due=self._on_due,
            on_caught_up=self._on_caught_up,
            may_open=lambda: self.slot_scaler.may_open,
            unsettled=lambda: self._settler.unsettled,
            report_progress=claim_loop.report_progress,
            on_started=self._notifier.notify_started,
        )
        self._listener = DispatchListener(context, self._claimer, on_control=self._on_control)
        self._claim_gate: ClaimGate = ClaimGate(self._claimer, self._listener, changed=self._request_heartbeat)
        self._evictor = WarmAgentEvictor(
            context,
            self.table,
            self._slots,
            self._settler,
            warm_agents=self._warm_agents,
            is_accepting=lambda: self._claim_gate.accepting,
            scaler=self.slot_scaler,
            cordon=self._cordon_self,
        )

    def _build_spares(self) -> None:
        self._spare_keeper: SpareKeeper | None = None
        self._spare_loops: list[Loop] = []
        if self._context.spares is None:
            return
        self._spare_keeper = SpareKeeper(
            self._context,
            self._context.spares,
            working=lambda: self._slots.working,
            is_under_pressure=lambda: bool(self.slot_scaler.pressure),
            is_leaving=lambda: self._draining,
            wake=self._wake_spare_keeper,
        )
        self._spare_loops = [self._build_loop("spares", self._spare_keeper, timedelta(minutes=1))]

    def _build_execution(self) -> None:
        context = self._context
        self._unsaved = UnsavedFiles(
            context.store,
            context.homes,
            lambda name: context.profile(name).home,
            warm_agents=self._warm_agents,
            place=context.place if context.sole_session is None else None,
        )
        self._providers = ProviderAccess(context, self.table)
        container = context.container
        self._guard = None if container is None else ContainerGuard(context, container, self.table, self._warm_agents)
        self._program_breaker = ProgramBreaker(context, on_change=self._on_profile_checked)
        self._own_breakers = WorkerBreakers(
            context.worker_id,
            context.place,
            store=context.store.breakers,
            broker=context.broker,
            avoided=context.avoided,
            on_change=self._on_profile_checked,
        )
        self._executor = AttemptExecutor(
            context,
            self.table,
            self._warm_agents,
            self._settler,
            cordon=self._cordon_self,
            draining=lambda: self._draining,
            refresh_deadlines=self._refresh_deadlines,
            hooks=self._hooks,
            guard=self._guard,
            spares=self._spare_keeper,
            providers=self._providers,
            breakers=Breakers(context, self._program_breaker, self._own_breakers),
            free_disk_space=self._evictor.free_disk_space_for_a_start,
            on_unsaved=self._unsaved.add,
            on_events=self._notifier.notify_events,
        )
        self._child_waits = ChildWaitHandler(context, self.table, self._slots, self._waiting, freed=self._on_slot_freed)
        self._waiting_loop = self._build_loop("waiting", self._poll_waiting, timedelta(seconds=1))
        self._run_commands = RunCommandHandler(
            context,
            self.table,
            self._slots,
            self._evictor,
            waiting=self._waiting.all,
            lend=self._child_waits.lend,
            on_events=self._notifier.notify_events,
        )

    def _build_lease_renewal(self) -> None:
        context = self._context
        self._renewer = LeaseRenewer(context, self.table, self._health, refresh_deadlines=self._refresh_deadlines)
        losses = LeaseLossHandler(
            context,
            self.table,
            self._slots,
            self._waiting,
            self._evictor,
            self._hooks,
            poll_waiting=self._waiting_loop.wake,
        )
        self._marker = LivenessMarker(context, self.table, self._health, self._renewer, losses)

    def _build_control(self) -> None:
        self._shutdown = WorkerShutdown(
            self._context,
            self._health,
            self._claimer,
            self._settler,
            self._slots,
            self._waiting,
            self._warm_agents,
            self._evictor,
            self._hooks,
            unsaved=self._unsaved,
            crashed=lambda: self._crash is not None,
            grace=lambda: self.grace,
        )
        self._sleep_timer = SleepTimer(
            context=self._context,
            waiting=self._waiting,
            drains=self._shutdown.drains,
            draining=lambda: self._draining,
            memory_pressure=lambda: Resource.MEMORY in self.slot_scaler.pressure.names,
        )
        self._cordons = CordonState(self._context, on_change=self._claim_gate.cordon)
        self._rollout: RolloutMembership = RolloutMembership(self._context, on_change=self._allow_released_runs)
        self._commands = CommandHandler(
            self._context,
            self._claimer,
            self._cordons,
            self._shutdown.drains,
            self._run_commands,
            rollout=self._rollout,
            on_uncordon=self._on_uncordon,
            stopping=lambda: self._phase is WorkerState.STOPPING,
        )

    def _build_retirement(self) -> None:
        self._retirement: Retirement | None = None
        self._retirement_loops: list[Loop] = []
        sole = self._context.sole_session
        if sole is None:
            return
        self._retirement = Retirement(
            self._context,
            sole,
            self.table,
            self._slots,
            unsaved=self._unsaved,
            is_accepting=lambda: self._claimer.accepting and not self._draining and not self._is_replaceable,
            is_leaving=lambda: self._draining or self._claim_gate.cordoned or self._is_replaceable,
            on_change=self._claim_gate.on_lanes_changed,
        )
        self._retirement_loops = [self._build_loop("retirement", self._retirement, timedelta(seconds=1))]

    def _build_pool_release(self) -> list[Loop]:
        if self._context.served_pools is None:
            return []
        release = PoolRelease(
            pools=self._context.served_pools,
            leases=self.table,
            slots=self._slots,
            waiting=self._waiting,
            warm_agents=self._warm_agents,
            deadline_action=lambda: self._shutdown.drains.deadline_action,
        )
        return [self._build_loop("pools", release, timedelta(seconds=1))]

    def _build_periodic_loops(self) -> list[Loop]:
        rules, second = self._context.rules, timedelta(seconds=1)
        self._mark_loop = self._build_loop("mark", self._marker, rules.period)
        self._heartbeat_loop = self._build_loop("heartbeat", self._heartbeat, rules.heartbeat)
        return [
            self._build_loop("renew", self._renewer, rules.period),
            self._mark_loop,
            self._heartbeat_loop,
            self._waiting_loop,
            self._scaler_loop,
            self._build_loop("keeper", self._evictor, second),
            self._build_loop("disk", self._evictor.free_disk_space, second),
            self._build_loop("tidy", self._clean_homes, rules.cleanup),
            self._build_loop("unsaved", self._unsaved.retry, rules.heartbeat),
            self._build_loop("programs", self._review_faults, second),
            *self._build_check_loops(),
            *self._build_guard_loops(),
            *self._retirement_loops,
            *self._release_loops,
            *self._spare_loops,
        ]

    def _build_guard_loops(self) -> list[Loop]:
        container = self._context.container
        if container is None or self._guard is None:
            return []
        return [
            self._build_loop("guard", self._guard, GUARD_INTERVAL),
            self._build_loop("disk-guard", DiskGuard(self._context, container), GUARD_INTERVAL),
        ]

    def _build_check_loops(self) -> list[Loop]:
        preflight = self._context.preflight
        if preflight is None:
            return []
        loop = self._build_loop("checks", preflight.check_if_due, preflight.interval)
        preflight.add_change_callback(self._update_pressure)
        preflight.add_change_callback(loop.wake)
        return [loop]

    def _configure_dispatch_loops(self) -> None:
        self.liveness = LivenessCheck(self._context.clock, self._dispatch_loops, limit=self._context.rules.stuck)
        if self._context.single_dispatch_loop:
            self._dispatch_loops[0].set_tasks(self._settler, self._claimer, self._balancer)
        else:
            self._dispatch_loops[0].set_tasks(self._settler)
            self._dispatch_loops[1].set_tasks(self._claimer, self._balancer)

    # --- status ---

    @property
    def id(self) -> WorkerId:
        """The ID of this worker process. It changes with every restart."""
        return self._context.worker_id

    @property
    def state(self) -> WorkerState:
        """The lifecycle state, which is `busy` while any slot has an assignment."""
        if self._phase is WorkerState.IDLE and self._slots.working:
            return WorkerState.BUSY
        return self._phase

    @property
    def _draining(self) -> bool:
        return self._shutdown.drains.active or self._phase is WorkerState.STOPPING

    @property
    def _is_replaceable(self) -> bool:
        """Whether a broken single-use worker can leave its session to a new one."""
        return bool(self._context.broken_profiles.withdrawn) and self._context.use is not WorkerUse.UNSAVED

    def failed_checks(self) -> list[str]:
        """Return the error message of each failed preflight check."""
        preflight = self._context.preflight
        return [] if preflight is None else [error.message for error in preflight.failures.values()]

    def unready_reasons(self) -> list[str]:
        """Return the reasons why the readiness probe fails, apart from the state of SQL and Redis."""
        reasons = self.failed_checks() + [f"the {loop.name} loop is failing" for loop in self._loops if loop.failures]
        if self._phase is not WorkerState.IDLE:
            reasons.append(f"the worker is {self.state}")
        elif self._draining:
            reasons.append("the worker is draining")
        if not self._context.served_lanes:
            reasons.append("the worker can serve none of its profiles; `oah worker show` lists the reasons")
        if (pressure := self.slot_scaler.pressure) and not self._slots.working:
            reasons.append(describe_pressure(pressure.names))
        return reasons

    def report(self) -> None:
        """Send a heartbeat to the registry. Raises `Unavailable`."""
        send_heartbeat(
            self._context,
            self.state,
            self.slot_scaler,
            self._room,
            suspects=self.table.suspects,
            parked=len(self._warm_agents) + len(self._waiting),
            cordoned=self._claim_gate.cordoned,
            cordon=self._cordons.stored,
            draining=self._draining,
            started_at=self._started_at,
            waits=self._claimer.starter.waits,
        )

    # --- lifecycle ---

    def run(self) -> None:
        """Run startup recovery, serve until stopped, then shut down."""
        self.mark_started()
        self._context.profile_checks.start(self._on_profile_checked)
        self._prepare()
        if self.stopping.is_set():
            self._context.agent_host.stop()
            return
        self._slots.start()
        components: list[Component] = [self._notifier, *self._dispatch_loops, *self._loops, self._listener]
        for component in components:
            component.add_exit_callback(self._on_component_exit)
            component.start()
        self._phase = WorkerState.IDLE
        self._heartbeat_loop.wake()
        self._context.on_ready()
        log.info("worker %s serves %s", self.id, ", ".join(map(str, self._context.served_lanes)))
        while not self.stopping.wait(TICK_SECONDS) and self._crash is None:
            self._health.report_progress()
            self._shutdown.drains()
        self._run_shutdown()
        if self._crash is not None:
            raise self._crash

    def follow_pools(self) -> None:
        """Apply a change of `served_pools`: claim from the current pools, and release the sessions of removed pools."""
        self.slot_scaler.shares.set_lanes(self._context.all_lanes)
        self._claim_gate.on_lanes_changed()
        for loop in self._release_loops:
            loop.wake()

    def _run_shutdown(self) -> None:
        self._phase = WorkerState.STOPPING
        self._heartbeat_loop.wake()
        self._shutdown((self._listener, *self._loops, *reversed(self._dispatch_loops), self._notifier))
        self._providers.stop()
        if self._context.spares is not None:
            self._context.spares.close(may_linger=self._context.sole_session is None)

    def _prepare(self) -> None:
        prepare_worker(
            self._context,
            self._settler,
            self.stopping,
            host_lost=self._on_host_lost,
            refresh_deadlines=self._refresh_deadlines,
            after_recovery=self._resume_sole_session,
            cordons=self._cordons,
        )
        with contextlib.suppress(Unavailable):
            self._memory.inherit(
                self._context.broker.select_workers(WorkerFilter(pool=self._context.pool), limit=PEER_SAMPLE)
            )
        self._memory.update(self._context.machine(), ())  # the first claim may find a backlog
        with contextlib.suppress(Unavailable):
            self.report()

    # --- component callbacks ---

    def _resume_sole_session(self) -> None:
        if self._retirement is not None:
            self._retirement.resume_after_restart()

    def _review_faults(self) -> None:
        self._program_breaker()
        self._own_breakers()

    def _on_uncordon(self) -> None:
        self._program_breaker.request_check()
        self._own_breakers.close_all()

    def _on_profile_checked(self) -> None:
        self.slot_scaler.shares.set_lanes((*self._context.served_lanes, *self._context.home_lanes))
        if self._phase is WorkerState.IDLE:
            self._heartbeat_loop.wake()
            self._listener.restart_wait()

    def _on_due(self, due_in: timedelta) -> None:
        self._listener.wake_within(due_in)

    def _on_caught_up(self) -> None:
        self._claim_gate.use_spare_capacity()

    def _on_control(self) -> None:
        """Poll SQL for stop requests, answers and commands after a control notification."""
        self._mark_loop.wake()
        if len(self._waiting):
            self._waiting_loop.wake()
        with contextlib.suppress(Unavailable):
            self._commands()

    def _wake_spare_keeper(self) -> None:
        self._spare_loops[0].wake()

    def _clean_homes(self) -> None:
        self._context.cleanup()

    def _heartbeat(self) -> None:
        """Record a shutdown and send a heartbeat, then poll commands and cordons in case a notification was lost.

        Each step runs even if an earlier one fails.
        """
        export_checkpoint_age(
            [*self._slots.working, *self._waiting.all()], self._context.clock, self._context.telemetry
        )
        with contextlib.ExitStack() as steps:
            if not self._draining:
                steps.callback(self._hooks.take_owed)
            for step in reversed((self._record_shutdown, self.report, self._commands, self._cordons, self._rollout)):
                steps.callback(step)

    def _record_shutdown(self) -> None:
        """Record an orderly shutdown in SQL, so that the runs use no recovery attempt if the machine then vanishes."""
        if self._phase is WorkerState.STOPPING and self._crash is None and not self._shutdown_recorded:
            self._context.store.recovery.record_shutdown(self.id)
            self._shutdown_recorded = True

    def _update_capacity(self) -> None:
        self.slot_scaler()
        self._balancer.mark_changed()

    def _update_pressure(self, *, under: bool = False) -> None:
        """Stop claiming while a resource is under pressure or a check fails. Two threads report these."""
        with self._pressure_lock:
            self._claim_gate.set_pressure(under=under or bool(self.slot_scaler.pressure or self.failed_checks()))

    def _cordon_self(self, reason: str) -> None:
        log.error("cordoned: %s", reason)
        self._cordons.cordon_until_restart()

    def _on_host_lost(self, lost: HostLost) -> None:
        log.error("PTY host lost: %s (%d agents)", lost.reason, len(lost.agent_ids))
        self._context.telemetry.count("oah_agent_host_restarts_total")
        if lost.unkilled:
            self._cordon_self(f"agents survived the loss of the PTY host: {', '.join(lost.unkilled)}")

    def _execute(self, assignment: Assignment) -> None:
        self._executor(assignment)
        if self._retirement is not None:
            self._retirement.record_activity()
        self._memory.record_peak(assignment)
        self._waiting.remove_child_wait(assignment)

    def _poll_waiting(self) -> None:
        self._sleep_timer()
        self._shutdown.questions()
        self._child_waits()

    def _finish_waiting(self, assignment: Assignment) -> None:
        self._executor(assignment)

    def _notify_work(self) -> None:
        self._claimer.notify_work()

    def _allow_released_runs(self, *, takes_released: bool) -> None:
        self._claimer.takes_released = takes_released
        self._claimer.notify_work()

    def _max_idle_slots(self) -> int:
        return self._claimer.max_idle_slots()

    def _ready_warm_profiles(self) -> Sequence[str]:
        return self._evictor.ready_profiles()

    def _on_slots_opened(self) -> None:
        self._claim_gate.on_slots_opened()

    def _on_parked(self, session_id: SessionId, result: RunTransitionResult) -> None:
        self._run_commands.on_parked(session_id, result)

    def _on_agent_closed(self, warm: WarmAgent, *, empty: bool) -> None:
        self._evictor.on_agent_closed(warm, empty=empty)

    def _on_batch_settled(self) -> None:
        self._dispatch_loops[-1].wake()
        self._claim_gate.use_spare_capacity()

    def _on_slot_freed(self) -> None:
        self._claim_gate.on_slot_freed()
        self._balancer.mark_changed()

    def _request_heartbeat(self) -> None:
        self._heartbeat_loop.wake()
        self._balancer.mark_changed()

    def _refresh_deadlines(self) -> None:
        self._mark_loop.wake()

    def _on_slot_crash(self, error: BaseException) -> None:
        log.critical("a slot crashed", exc_info=error)
        self._crash = self._crash or error

    def _on_component_exit(self, part: Component) -> None:
        if part.failure is not None:
            self._crash = self._crash or part.failure

    def _build_loop(self, name: str, work: Callable[[], timedelta | None], interval: timedelta) -> Loop:
        context = self._context
        cap = min(timedelta(seconds=1), context.rules.period)
        return Loop(
            name,
            work,
            interval=interval,
            clock=context.clock,
            telemetry=context.telemetry,
            chance=context.ids.random_fraction,
            backoff=Backoff(cap=cap),
        )
