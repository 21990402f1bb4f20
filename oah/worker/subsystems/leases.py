"""Build the components that renew a worker's leases, and that end an attempt whose lease is lost."""

from oah.worker.context import WorkerContext
from oah.worker.leases.loss_handler import LeaseLossHandler
from oah.worker.leases.renewal import HealthMonitor, LeaseRenewer, LivenessMarker
from oah.worker.subsystems.capacity import Capacity
from oah.worker.subsystems.dispatch import Dispatch
from oah.worker.subsystems.execution import Execution
from oah.worker.subsystems.shared import Shared


class Leases:
    """Renews the leases in Redis and the liveness marks in SQL, each in its own loop.

    Attributes:
        health: The main thread must report its progress there, or the renewals stop.
    """

    def __init__(
        self, context: WorkerContext, shared: Shared, capacity: Capacity, dispatch: Dispatch, execution: Execution
    ) -> None:
        signals, table = shared.signals, shared.table
        self.health = HealthMonitor(
            agent_host=context.agent_host, clock=context.clock, rules=context.rules, telemetry=context.telemetry
        )
        renewer = LeaseRenewer(
            table,
            self.health,
            agent_host=context.agent_host,
            clock=context.clock,
            epochs=context.epochs,
            rules=context.rules,
            telemetry=context.telemetry,
            witness_broker=context.witness_broker,
            worker_id=context.worker_id,
            refresh_deadlines=signals.deadlines_changed,
        )
        losses = LeaseLossHandler(
            table,
            capacity.slots,
            shared.waiting,
            dispatch.evictor,
            execution.hooks,
            telemetry=context.telemetry,
            poll_waiting=signals.waiting_changed,
        )
        marker = LivenessMarker(
            table,
            self.health,
            renewer,
            losses,
            agent_host=context.agent_host,
            clock=context.clock,
            rules=context.rules,
            store=context.store,
            telemetry=context.telemetry,
            worker_id=context.worker_id,
        )
        mark_loop = shared.build_loop("mark", marker, context.rules.period)
        self.loops = [shared.build_loop("renew", renewer, context.rules.period), mark_loop]
        signals.deadlines_changed.connect(mark_loop.wake)
        signals.control_notified.connect(mark_loop.wake)
