"""Controller configuration derived from settings."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta

from oah.core.policy.dispatch import placement
from oah.core.policy.maintenance.retention import RetentionRules
from oah.core.policy.messaging import wake
from oah.core.policy.recovery import clock_jumps as clocks
from oah.core.policy.recovery import lost_runs as recovery
from oah.core.policy.recovery import orphan
from oah.core.policy.recovery.lost_runs import Override
from oah.settings import Settings


@dataclass(frozen=True, slots=True)
class ControllerConfig:
    """The controller's intervals, lease durations and limits. Defaults match those of the settings."""

    recovery: recovery.RecoveryRules
    lease: timedelta = timedelta(seconds=30)
    margin: timedelta = timedelta(seconds=5)
    leader_lease: timedelta = timedelta(seconds=15)
    leader_renew: timedelta = timedelta(seconds=5)
    sweep_every: timedelta = timedelta(seconds=1)
    audit_every: timedelta = timedelta(seconds=15)
    reconcile_every: timedelta = timedelta(seconds=10)
    recheck_every: timedelta = timedelta(seconds=2)
    tick_every: timedelta = timedelta(seconds=1)
    relay_every: timedelta = timedelta(seconds=1)
    relay_older_than: timedelta = timedelta(seconds=2)
    home_wait: timedelta = timedelta(minutes=1)
    has_breakers: bool = True
    wakes_everyone: bool = False
    """Whether sleeping is turned off. If so, runs that fell asleep earlier are woken even without an answer."""
    measure_every: timedelta = timedelta(seconds=5)
    jobs_every: timedelta = timedelta(seconds=2)
    mail_every: timedelta = timedelta(seconds=1)
    schedules_every: timedelta = timedelta(seconds=1)
    overdue: timedelta = timedelta(seconds=60)
    wake: wake.WakeRules = field(default_factory=wake.WakeRules)
    dead_letters: int = 500
    retention: RetentionRules = field(default_factory=RetentionRules)
    prune_every: timedelta = timedelta(minutes=1)
    prune_rows: int = 500
    prune_batches: int = 8
    profiles: Mapping[str, Override] = frozendict()
    """Recovery overrides from locally known profiles, by profile name."""

    @property
    def orphan(self) -> orphan.OrphanRules:
        """Parameters for orphan detection."""
        return orphan.OrphanRules(self.lease)

    @property
    def clocks(self) -> clocks.ClockJumpRules:
        """Parameters for clock-jump detection."""
        return clocks.ClockJumpRules(self.lease, self.margin)

    @property
    def pruning(self) -> tuple[RetentionRules, int, int]:
        """Retention periods, rows per batch and batches per pass."""
        return self.retention, self.prune_rows, self.prune_batches

    @property
    def placement(self) -> placement.PlacementRules:
        """Parameters of the policy that repairs the state of each session in the broker."""
        return placement.PlacementRules(self.lease)


def build_recovery_rules(settings: Settings) -> recovery.RecoveryRules:
    """Build the deployment's recovery policy. Workers also use it at startup."""
    strategy = recovery.Strategy(settings.recovery_strategy.value)
    return recovery.RecoveryRules(strategy, settings.stale_run_recovery_max_attempts)


def build_retention_rules(settings: Settings) -> RetentionRules:
    """Build the retention periods for the controller and `oah db prune`."""
    section = settings.retention

    def days(value: float) -> timedelta | None:
        return timedelta(days=value) if value else None

    return RetentionRules(
        events=days(section.events_days),
        recordings=days(section.recordings_days),
        homes=days(section.homes_days),
        runs=days(section.runs_days),
        dead_letters=days(section.dead_letters_days),
        audit=days(section.audit_days),
        jobs=days(section.jobs_days),
        webhook_deliveries=days(section.webhook_deliveries_days),
        idempotency_keys=timedelta(hours=section.idempotency_hours),
        workers=days(section.workers_days),
        scale_decisions=days(section.scale_decisions_days),
    )


def build_controller_config(settings: Settings, profiles: Mapping[str, Override] | None = None) -> ControllerConfig:
    """Build the controller configuration from settings and per-profile recovery overrides."""
    section = settings.controller
    return ControllerConfig(
        recovery=build_recovery_rules(settings),
        lease=settings.lease,
        margin=settings.margin,
        leader_lease=timedelta(seconds=section.leader_lease_seconds),
        leader_renew=timedelta(seconds=section.leader_renew_seconds),
        sweep_every=timedelta(seconds=section.sweep_seconds),
        audit_every=timedelta(seconds=section.audit_seconds),
        reconcile_every=timedelta(seconds=section.reconcile_seconds),
        tick_every=timedelta(seconds=section.tick_seconds),
        relay_every=timedelta(seconds=section.relay_seconds),
        relay_older_than=timedelta(seconds=section.relay_older_than_seconds),
        mail_every=timedelta(seconds=settings.mail.sweep_seconds),
        schedules_every=timedelta(seconds=settings.schedules.look_seconds),
        overdue=timedelta(seconds=settings.mail.overdue_seconds),
        wake=wake.WakeRules(timedelta(seconds=settings.mail.wake_pause_seconds), settings.mail.wake_failures),
        home_wait=timedelta(seconds=settings.home_wait_seconds),
        has_breakers=bool(settings.breaker_seconds),
        wakes_everyone=not settings.worker.sleep_seconds,
        dead_letters=settings.limits.dead_letters,
        retention=build_retention_rules(settings),
        prune_every=timedelta(seconds=settings.retention.every_seconds),
        prune_rows=settings.retention.batch_rows,
        prune_batches=settings.retention.batches,
        profiles=profiles or {},
    )
