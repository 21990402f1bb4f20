"""Declare the leader's duties for the fleet: rolling restarts, and the metrics of queues and pools."""

from oah.controller.config import ControllerConfig
from oah.resources.process import ProcessResources
from oah.runtime.duties import GAUGES, UPKEEP, Duty
from oah.services.fleet.rollouts import RolloutRunner
from oah.services.monitoring.gauges import PoolGauges, QueueGauges
from oah.services.monitoring.pool_load import PoolLoadReader
from oah.services.monitoring.totals import TotalsExporter


def declare_fleet_duties(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Declare the duties that advance rollouts and measure the queues and pools."""
    store, broker, telemetry, clock = resources.store, resources.broker, resources.telemetry, resources.clock
    rollouts = RolloutRunner(store, broker, telemetry, resources.decisions)
    queues = QueueGauges(store, broker, telemetry, rules.lease, clock)
    load = PoolLoadReader(store.recovery, store.stats, broker, clock, trust=rules.lease, weigh=resources.slot_weights())
    pools = PoolGauges(telemetry, load)
    totals = TotalsExporter(store.totals, telemetry, clock)
    return [
        Duty("advance_rollouts", lambda _: rollouts(), every=rules.tick_every, thread=UPKEEP, on_loss=rollouts.clear),
        Duty("export_totals", lambda _: totals(), every=rules.measure_every, thread=GAUGES, on_loss=totals.clear),
        Duty("measure_pools", lambda _: pools(), every=rules.measure_every, thread=GAUGES, on_loss=pools.clear),
        # This one follows the pools, so that it can reuse the reading of the registry.
        Duty("measure_queues", lambda _: queues(), every=rules.measure_every, thread=GAUGES, on_loss=queues.clear),
    ]
