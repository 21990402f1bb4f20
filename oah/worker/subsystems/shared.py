"""The state and the signals that all of a worker's subsystems share."""

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from datetime import timedelta

from oah.core.model.ids import SessionId
from oah.ports.store.types import RunTransitionResult
from oah.runtime.loop import Backoff, Loop
from oah.runtime.signal import Signal
from oah.worker.context import WorkerContext
from oah.worker.state.assignments import Assignment, FinishedAttempt
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.lifecycle import Intake, Lifecycle
from oah.worker.state.waiting_runs import WaitingRuns
from oah.worker.state.warm_agents import WarmAgents


@dataclass(frozen=True, slots=True)
class Signals:
    """The notifications that pass between subsystems.

    Attributes:
        work_ready: A session may be ready to claim.
        assigned: An attempt must start, resume or end, in the caller's thread.
        assignment_ended: A slot's thread has finished an assignment, and still holds its slots.
        capacity_checked: The slot scaler has made a pass.
        parked: A settled session keeps its warm agent.
        control_notified: SQL may have a stop request, an answer or a command.
        waiting_changed: The runs that wait without a slot must be polled.
        deadlines_changed: The agents' deadlines must be renewed from the liveness marks.
        profiles_changed: The worker serves other profiles or workspaces than before.
        status_changed: The next heartbeat is due now.
        cordon_needed: The worker must take no more runs until it restarts, for the given reason.
    """

    work_ready: Signal[[]] = field(default_factory=Signal)
    assigned: Signal[[Assignment]] = field(default_factory=Signal)
    assignment_ended: Signal[[Assignment]] = field(default_factory=Signal)
    slot_freed: Signal[[]] = field(default_factory=Signal)
    slots_opened: Signal[[]] = field(default_factory=Signal)
    capacity_checked: Signal[[]] = field(default_factory=Signal)
    pressure_changed: Signal[...] = field(default_factory=Signal)
    agent_closed: Signal[...] = field(default_factory=Signal)
    attempt_settled: Signal[[FinishedAttempt, RunTransitionResult]] = field(default_factory=Signal)
    parked: Signal[[SessionId, RunTransitionResult]] = field(default_factory=Signal)
    control_notified: Signal[[]] = field(default_factory=Signal)
    waiting_changed: Signal[[]] = field(default_factory=Signal)
    deadlines_changed: Signal[[]] = field(default_factory=Signal)
    profiles_changed: Signal[[]] = field(default_factory=Signal)
    status_changed: Signal[[]] = field(default_factory=Signal)
    cordon_needed: Signal[[str]] = field(default_factory=Signal)

    def require_receivers(self) -> None:
        """Raise RuntimeError if a signal has no receiver, so that missing wiring fails when the worker is built."""
        if unheard := [each.name for each in fields(self) if not getattr(self, each.name).is_connected]:
            raise RuntimeError(f"these signals have no receiver: {', '.join(unheard)}")


class Shared:
    """The sessions that a worker holds, its lifecycle and its signals."""

    def __init__(self, context: WorkerContext) -> None:
        rules = context.rules
        self._context = context
        self.signals = signals = Signals()
        self.lifecycle = Lifecycle()
        self.intake = Intake()
        self.table = LeaseTable(lease=rules.lease, margin=rules.margin)
        self.waiting = WaitingRuns(
            self.table,
            broker=context.broker,
            clock=context.clock,
            epochs=context.epochs,
            rules=context.rules,
            store=context.store,
            telemetry=context.telemetry,
            finish=signals.assigned,
            on_work_ready=signals.work_ready,
        )
        self.warm_agents = WarmAgents(
            capacity=rules.parked,
            idle=rules.warm_idle,
            clock=context.clock,
            ended=signals.agent_closed,
            may_end=self.table.unpark,
        )

    def build_loop(
        self, name: str, work: Callable[[], timedelta | None], interval: timedelta = timedelta(seconds=1)
    ) -> Loop:
        """Return a loop whose retries are frequent enough to keep a lease."""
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
