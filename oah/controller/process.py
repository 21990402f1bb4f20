"""Assemble the controller from leader election, periodic tasks, background loops and a probe server.

Several controllers may run, with one as leader and the rest on standby. All leader work remains safe if two lead at
once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from datetime import timedelta
from typing import Any

from oah.controller.config import ControllerConfig
from oah.controller.periodic import EpochMonitor, LeaderStepTracker, PeriodicRunner, PeriodicTask
from oah.errors import OahError
from oah.ports.blobs import Blobs, MapRequests
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.election import Election
from oah.ports.store.protocol import Store
from oah.ports.telemetry import Telemetry
from oah.runtime.component import Component
from oah.runtime.leadership import Leadership
from oah.runtime.loop import Backoff, Loop
from oah.runtime.probe import Exposition, ProbeServer
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.caps import LimitSync, RecomputeCaps
from oah.services.dispatch.epoch import EpochTracker
from oah.services.dispatch.host_affinity import HostAffinity
from oah.services.dispatch.placement import SessionPlacement
from oah.services.dispatch.promote import PromoteRuns
from oah.services.dispatch.relay import RelayRuns
from oah.services.fleet.rollouts import RolloutRunner
from oah.services.maintenance.dead_letter_sweep import DeadLetterEvictor, PoisonSweep
from oah.services.maintenance.jobs import JobMetrics
from oah.services.maintenance.retention import RetentionPruner
from oah.services.maintenance.storage import StorageUpkeep
from oah.services.messaging.expiry import MailboxExpiry
from oah.services.messaging.wake import AgentMessageSweep, AgentNotifier
from oah.services.monitoring.gauges import PoolGauges, QueueGauges
from oah.services.monitoring.pool_load import PoolLoadReader
from oah.services.monitoring.traces import TraceExporter
from oah.services.recovery.clock_monitor import ClockMonitor
from oah.services.recovery.expired_leases import ExpiredLeaseSweep
from oah.services.recovery.orphans import OwnerChecker
from oah.services.recovery.ready_set_cleanup import ReadySetCleanup
from oah.services.recovery.reconcile import Reconciler
from oah.services.recovery.recover import RecoverOwners
from oah.services.recovery.rehydrate import Rehydrator
from oah.services.recovery.stale_owners import StaleOwnerSweep
from oah.services.recovery.worker_cleanup import WorkerCleanup
from oah.services.runs.cancel import CancelChildren
from oah.services.runs.expire import ExpireRuns
from oah.services.runs.wake import WakeRuns
from oah.services.scaling.autoscaler import Autoscaler
from oah.services.schedules.scheduler import CronScheduler
from oah.services.watches.poller import WatchPoller

_NO_WATCHES_DELAY = timedelta(seconds=10)


@dataclass(frozen=True, slots=True)
class ProbeConfig:
    """The probe server's address and metrics source."""

    host: str
    port: int
    metrics: Exposition
    check_redis: Callable[[], None] | None = None
    """Readiness check for Redis. Defaults to the broker's own."""


@dataclass(frozen=True, slots=True)
class ControllerContext:
    """The controller's dependencies. `endpoint` is None when it runs inside an API process."""

    store: Store
    broker: Broker
    clock: Clock
    ids: Ids
    telemetry: Telemetry
    epochs: EpochTracker
    rules: ControllerConfig
    holder: str
    decisions: DecisionLog
    endpoint: ProbeConfig | None = None
    election: Election | None = None
    """Election backend, or None to use the broker."""
    enqueue_jobs: Callable[[], object] = field(default=lambda: None)
    """Re-enqueues background tasks that the job queue may have lost."""
    blobs: Blobs | None = None
    """Storage for recordings and large results. None disables pruning."""
    map_blob_requests: MapRequests = map
    storage: StorageUpkeep | None = None
    """Prunes and measures the files of sessions. None disables that."""
    schedules: CronScheduler | None = None
    """The cron scheduler. None disables schedules."""
    watches: WatchPoller | None = None
    """The poller of watched repositories. None disables watching."""
    weigh: Callable[[str], int] = lambda profile: 1
    """Returns the number of slots that a run of the given profile uses."""
    scaling: Sequence[Autoscaler] = ()
    """One autoscaler per scaled pool."""
    clean_homes: Callable[[], object] | None = None
    """Removes the directories of closed sessions from shared storage."""
    traces: TraceExporter | None = None
    """The trace exporter. None disables tracing."""


@dataclass(frozen=True, slots=True)
class LeaderServices:
    """The services that the leader runs. Each must be used by one thread at a time."""

    keep_epoch: EpochMonitor
    clocks: ClockMonitor
    sweep: ExpiredLeaseSweep
    audit: StaleOwnerSweep
    reconcile: Reconciler
    caps: RecomputeCaps
    sync_limits: LimitSync
    forget: WorkerCleanup
    children: CancelChildren
    measure: QueueGauges
    pools: PoolGauges
    ready: ReadySetCleanup
    jobs: JobMetrics
    promote: PromoteRuns
    relay: RelayRuns
    recover: RecoverOwners
    expire: ExpireRuns
    wake: WakeRuns
    letters: DeadLetterEvictor
    poison: PoisonSweep
    messages: AgentMessageSweep
    mail: MailboxExpiry
    prune: RetentionPruner | None
    rollouts: RolloutRunner
    should_continue: Callable[[], bool] = field(default=lambda: True)

    def create_periodic_runner(self, context: ControllerContext) -> PeriodicRunner:
        """Build the periodic task runner, with the most important tasks first."""
        epoch = context.epochs.current
        rules = context.rules
        tasks = (
            # Check clocks first, SQL before Redis, so that a Redis outage is not mistaken for a database outage.
            PeriodicTask("clocks", timedelta(0), self.clocks.poll, prerequisite=True),
            PeriodicTask("epoch", timedelta(0), self.keep_epoch, prerequisite=True),
            PeriodicTask("sweep", timedelta(0), lambda: self.sweep(epoch())),
            PeriodicTask("expire", timedelta(0), lambda: self.expire(epoch(), self.should_continue)),
            PeriodicTask("wake", timedelta(0), lambda: self.wake(epoch())),
            PeriodicTask("look_again", rules.recheck_every, lambda: self.reconcile.recheck(epoch())),
            PeriodicTask("audit", rules.audit_every, lambda: self.audit(epoch(), self.should_continue)),
            PeriodicTask(
                "reconcile", rules.reconcile_every, lambda: self.reconcile.scan(epoch(), self.should_continue)
            ),
            PeriodicTask("ready_again", rules.recheck_every, self.ready.recheck),
            PeriodicTask("ready", rules.reconcile_every, self.ready.scan),
            PeriodicTask("governed", rules.recheck_every, lambda: self.sync_limits(epoch())),
            PeriodicTask("caps", rules.reconcile_every, lambda: self.caps(epoch())),
            PeriodicTask("children", rules.recheck_every, lambda: self.children(epoch(), self.should_continue)),
            PeriodicTask("messages", rules.mail_every, lambda: self.messages(epoch())),
            PeriodicTask("rollouts", rules.tick_every, self.rollouts),
            PeriodicTask("measure", rules.measure_every, self.measure),
            PeriodicTask("measure_pools", rules.measure_every, self.pools),
            PeriodicTask("measure_mail", rules.measure_every, self.mail.measure),
            PeriodicTask("overdue", rules.measure_every, self.messages.report_overdue),
            PeriodicTask("forget", rules.audit_every, self.forget),
            PeriodicTask("poison", rules.audit_every, self.poison),
            PeriodicTask("letters", rules.measure_every, self.letters),
            PeriodicTask("measure_jobs", rules.measure_every, self.jobs),
        )
        return PeriodicRunner(tasks, context.clock, context.epochs, should_continue=self.should_continue)


def create_services(
    context: ControllerContext, *, should_continue: Callable[[], bool] = lambda: True
) -> LeaderServices:
    """Build the leader's services. Long passes call `should_continue` between pages."""
    store, broker, telemetry, rules = context.store, context.broker, context.telemetry, context.rules
    decisions = context.decisions
    places = SessionPlacement(store, broker)
    recover = RecoverOwners(
        store.owners, store.recovery, places, context.epochs, telemetry, rules.recovery, decisions, rules.profiles
    )
    clocks = ClockMonitor(store, broker, context.clock, telemetry, rules.clocks, decisions)
    orphan_handler = OwnerChecker(broker, places, recover, clocks, rules.orphan, decisions, context.holder)
    rehydrate = Rehydrator(store, places, rules.lease, decisions)
    return LeaderServices(
        keep_epoch=EpochMonitor(context.epochs, rehydrate, telemetry, decisions, should_continue=should_continue),
        clocks=clocks,
        sweep=ExpiredLeaseSweep(store.owners, broker, places, orphan_handler, decisions),
        audit=StaleOwnerSweep(store.owners, orphan_handler, rules.lease),
        reconcile=Reconciler(
            store.queues, store.stats, broker, places, context.clock, telemetry, decisions, rules.placement
        ),
        caps=RecomputeCaps(store, broker, telemetry),
        sync_limits=LimitSync(store.pauses, store.access, broker),
        forget=WorkerCleanup(store.owners, broker, telemetry),
        children=CancelChildren(store, broker),
        measure=QueueGauges(store, broker, telemetry, rules.lease, context.clock),
        ready=ReadySetCleanup(store, broker, context.clock, telemetry, decisions, rules.lease),
        pools=PoolGauges(
            telemetry,
            PoolLoadReader(store.recovery, store.stats, broker, context.clock, trust=rules.lease, weigh=context.weigh),
        ),
        jobs=JobMetrics(store.jobs, telemetry),
        promote=PromoteRuns(store.queues, places, HostAffinity(store.conversations, broker, rules.home_wait)),
        relay=RelayRuns(store.queues, places, telemetry, rules.relay_older_than),
        recover=recover,
        expire=ExpireRuns(store.timeouts, store.queues, broker, places, telemetry, decisions),
        wake=WakeRuns(store, broker, everyone=rules.wakes_everyone),
        letters=DeadLetterEvictor(store.dead_letters, broker, telemetry, rules.dead_letters),
        poison=PoisonSweep(store.dead_letters, broker),
        messages=AgentMessageSweep(store, broker, telemetry, decisions, rules.wake, rules.overdue),
        mail=MailboxExpiry(
            store.mailboxes,
            store.message_expiry,
            broker,
            telemetry,
            AgentNotifier(store, broker, context.epochs.current),
        ),
        prune=None
        if context.blobs is None
        else RetentionPruner(
            store.retention,
            context.blobs,
            broker,
            telemetry,
            *rules.pruning,
            clock=context.clock,
            map_requests=context.map_blob_requests,
        ),
        rollouts=RolloutRunner(store, broker, telemetry, decisions),
        should_continue=should_continue,
    )


class _LeaderLoops:
    """Owns the leader's loops and resets their state when leadership changes."""

    def __init__(self, context: ControllerContext) -> None:
        rules = context.rules
        self.leadership = Leadership(
            context.election or context.broker,
            context.holder,
            clock=context.clock,
            lease=rules.leader_lease,
            renew=rules.leader_renew,
            telemetry=context.telemetry,
            on_gain=self.on_leadership_gained,
            on_loss=self.on_leadership_lost,
            cut_off_since=lambda: self.services.clocks.cut_off_since,
        )
        self._step_tracker = LeaderStepTracker(self.leadership)
        self.services: LeaderServices = create_services(context, should_continue=self._step_tracker.checkpoint)
        self._context = context
        self._periodic_runner = self.services.create_periodic_runner(context)
        self._lead = self._step_tracker.leader_only(self._periodic_runner)
        self._leader_loop = self._create_loop("leader", self._lead_or_stand_by, rules.sweep_every)
        # Separate loop without hang detection: listing a large blob store takes longer than the leader's lease.
        self._storage_loop = self._create_loop("storage", self._keep_storage, rules.prune_every)

    def components(self) -> list[Component]:
        """Return the loops, followed by leader election so that they are running before leadership is gained."""
        rules = self._context.rules
        only = self.leadership.leader_only
        promote = self._create_loop("promote", only(lambda: _promote(self._context, self.services)), rules.tick_every)
        relay = self._create_loop("relay", only(lambda: _relay(self._context, self.services)), rules.relay_every)
        # Separate loop: jobs may use a different Redis server, which can fail independently.
        jobs = self._create_loop("tell_jobs", only(lambda: _reenqueue_jobs(self._context)), rules.jobs_every)
        # Separate loop: expiring a full mailbox can take seconds.
        mail = self._create_loop("mail", only(self.services.mail), rules.mail_every)
        # Separate loop: a slow pass of the leader must not look like an outage of the database.
        ping = self._create_loop("ping", only(self.services.clocks.ping_database), rules.lease / 10)
        loops: list[Component] = [self._leader_loop, ping, promote, relay, jobs, mail]
        if (prune := self.services.prune) is not None:
            loops.append(self._create_deletion_loop("prune", lambda: prune(self.leadership.is_leader)))
        if self._context.storage is not None:
            loops.append(self._storage_loop)
        scheduler = self._context.schedules
        if scheduler is not None:
            loops.append(
                self._create_loop(
                    "schedules", only(lambda: _fire_schedules(scheduler, self.leadership)), rules.schedules_every
                )
            )
        if (poller := self._context.watches) is not None:
            # Separate loop without hang detection: a slow forge must not delay the leader or make it resign.
            loops.append(self._create_loop("watches", lambda: _poll_watches(poller, self.leadership), rules.tick_every))
        # One loop per pool: scale targets are external systems and may be slow.
        autoscalers = self._context.scaling
        loops += [self._create_loop(f"scale-{each.pool}", only(each), each.every) for each in autoscalers]
        clean_homes = self._context.clean_homes
        if clean_homes is not None:  # separate from pruning: the volume may be unavailable
            loops.append(self._create_deletion_loop("tidy", clean_homes))
        if self._context.traces is not None:
            backoff = Backoff(first=timedelta(seconds=1), cap=timedelta(seconds=30))
            loops.append(self._create_loop("traces", only(self._context.traces), rules.tick_every, backoff))
        return [*loops, self.leadership]

    def on_leadership_gained(self) -> None:
        """Reset clock history and service state, and make every periodic task due."""
        # An outage of a store is no reason for a new pause of recovery, because the clock readings have continued.
        if not self.leadership.was_cut_off:
            self.services.clocks.begin()
        self.services.letters.begin()
        self.services.ready.restart()
        for autoscaler in self._context.scaling:
            autoscaler.begin()
        if self._context.traces is not None:
            self._context.traces.begin()
        self._periodic_runner.restart()
        self._leader_loop.wake()
        if self._context.storage is not None:
            self._context.storage.begin()
            self._storage_loop.wake()

    def on_leadership_lost(self) -> None:
        """Clear the gauges that only the leader reports."""
        self.services.measure.clear()
        self.services.pools.clear()
        self.services.jobs.clear()
        self.services.letters.clear()
        self.services.messages.clear()
        self.services.mail.clear()
        self.services.rollouts.clear()
        if self._context.storage is not None:
            self._context.storage.clear()
        if self._context.watches is not None:
            self._context.watches.clear()
        for autoscaler in self._context.scaling:
            autoscaler.clear()

    def _lead_or_stand_by(self) -> timedelta | None:
        """Run the leader's tasks, or else check that this process could."""
        if self.leadership.is_leader():
            return self._lead()
        was_cut_off = self.services.clocks.cut_off_since is not None
        self.services.clocks.observe()
        if was_cut_off:
            self.leadership.wake()
        return None

    def _keep_storage(self) -> None:
        if self._context.storage is not None:
            self._context.storage(self.leadership.is_leader)

    def _create_deletion_loop(self, name: str, delete: Callable[[], object]) -> Loop:
        """Return a loop without hang detection.

        One batch of blobs or directories can outlast the leader's lease. Each controller in turn would then resign,
        and none would recover runs until its batch has ended.
        """

        def delete_if_leader() -> None:
            if self.leadership.is_leader():
                delete()

        return self._create_loop(name, delete_if_leader, self._context.rules.prune_every)

    def _create_loop(
        self, name: str, work: Callable[[], timedelta | None], interval: timedelta, backoff: Backoff | None = None
    ) -> Loop:
        return Loop(
            name,
            work,
            interval=interval,
            backoff=backoff,
            clock=self._context.clock,
            telemetry=self._context.telemetry,
            chance=self._context.ids.random_fraction,
        )


def create_controller(context: ControllerContext) -> list[Component]:
    """Build the controller's components in start order."""
    leader_loops = _LeaderLoops(context)
    components = leader_loops.components()
    if context.endpoint is not None:
        components.append(_create_probe_server(context, context.endpoint, leader_loops.leadership))
    return components


def _promote(context: ControllerContext, services: LeaderServices) -> timedelta | None:
    services.promote(context.epochs.current())
    return None


def _fire_schedules(fire: CronScheduler, leadership: Leadership) -> timedelta | None:
    return timedelta(0) if fire(leadership.is_leader) else None


def _poll_watches(poll: WatchPoller, leadership: Leadership) -> timedelta | None:
    if not leadership.is_leader() or poll(leadership.is_leader):
        return None
    return min(poll.interval, _NO_WATCHES_DELAY)


def _reenqueue_jobs(context: ControllerContext) -> timedelta | None:
    context.enqueue_jobs()
    return None


def _relay(context: ControllerContext, services: LeaderServices) -> timedelta | None:
    if not services.keep_epoch.is_open:
        return None
    full = services.relay(context.epochs.current()) >= services.relay.limit
    return timedelta(0) if full else None


def _create_probe_server(context: ControllerContext, endpoint: ProbeConfig, leadership: Leadership) -> ProbeServer:
    election = context.election or context.broker
    checks: dict[str, Callable[[], object]] = {
        "database": context.store.check,
        "redis": endpoint.check_redis or context.broker.check,
    }
    if election is not context.broker:
        checks["election"] = election.leader

    def reasons() -> list[str]:
        failures = []
        for name, check in checks.items():
            try:
                check()
            except OahError as error:
                failures.append(f"{name}: {error.message}")
        return failures

    def decisions() -> dict[str, Any]:
        return {"items": [asdict(each) for each in context.decisions.recent()], "next_cursor": None}

    def controller() -> dict[str, Any]:
        election = context.election or context.broker
        return {"holder": context.holder, "leader": election.leader(), "leads": leadership.is_leader()}

    return ProbeServer(
        host=endpoint.host,
        port=endpoint.port,
        reasons=reasons,
        metrics=endpoint.metrics,
        pages={"/decisions": decisions, "/controller": controller},
    )
