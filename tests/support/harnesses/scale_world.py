"""Simulated worker pool and scaling target on a manual clock.

Decisions and commands use a real store. Workers stopped while busy are recorded in `interrupted`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from oah.adapters.sql.store import open_store
from oah.core.model.fleet.worker import WorkerReport, WorkerState, WorkerUse
from oah.core.model.ids import WorkerId
from oah.core.policy.scaling import sizing
from oah.core.policy.scaling.sizing import Signals
from oah.errors import OahError, Unavailable
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.store.fleet.scaling import DecisionFilter, ScaleDecision, ScaleOutcome, TargetState
from oah.ports.telemetry import NullTelemetry
from oah.services.monitoring.pool_load import PoolView
from oah.services.scaling.autoscaler import Autoscaler, ScaleRules
from tests.support.clock import ManualClock
from tests.support.mocks.store_doubles import StoreOverrides

POOL = "default"
STARTS = timedelta(seconds=45)
QUICK = sizing.SizingRules(
    minimum=0, maximum=100, up_window=1, down_window=2, up_cooldown=timedelta(0), down_cooldown=timedelta(0)
)


@dataclass(slots=True)
class Unit:
    """A simulated worker. If `silent`, it keeps working but is missing from the registry."""

    name: str
    begins: float
    born: float
    busy: int = 0
    parked: int = 0
    nonce: int = 1
    cordoned: bool = False
    draining: bool = False
    use: WorkerUse | None = None
    silent: bool = False
    deaf: bool = False
    """Takes no commands."""
    shown: int | None = None
    """Busy count in its report, or None for the true count. The store always sees the true count."""
    commands: list[str] = field(default_factory=list)
    drain_options: dict[str, Any] = field(default_factory=dict)

    @property
    def id(self) -> WorkerId:
        return WorkerId(f"{self.name}.{self.nonce}")

    def report(self, *, slots: int) -> WorkerReport:
        started = datetime.fromtimestamp(self.born, UTC)
        busy = self.busy if self.shown is None else self.shown
        state = WorkerState.BUSY if busy else WorkerState.IDLE
        return WorkerReport(
            id=self.id, name=self.name, host="h", pid=1, pool=POOL, profiles=("shell",), state=state, slots=slots,
            busy=busy, parked=self.parked, cordoned=self.cordoned, draining=self.draining, version="1",
            started_at=started, use=self.use,
        )  # fmt: skip


class FakeTarget:
    """Fake Deployment. It raises `fails` if set. With `highest`, it removes the highest-numbered workers."""

    name = "fake"

    def __init__(self, world: ScaleWorld) -> None:
        self._world = world
        self.size = 0
        self.writes: list[tuple[int, tuple[str, ...]]] = []
        self.fails: OahError | None = None
        self.highest = False
        self.quota = 1000
        """Maximum number of units that can start."""
        self.before_resize: Callable[[], None] = lambda: None
        self._numbers = 0

    def read(self) -> TargetState:
        self._fail()
        return TargetState(self.size, {name: f"pod/{name}" for name in self._world.units})

    def select_for_removal(self, state: TargetState, idle: Sequence[str], count: int) -> Sequence[str]:
        members = list(state.members)
        count = max(0, count - (state.size - len(members)))
        if self.highest:
            return sorted(members, key=lambda name: int(name[1:]), reverse=True)[:count]
        wanted = [name for name in idle if name in state.members]
        return [*wanted, *(name for name in members if name not in wanted)][:count]

    def resize(self, state: TargetState, size: int, *, victims: Sequence[str] = ()) -> None:
        self._fail()
        self.before_resize()
        if state.size != self.size:
            raise Unavailable("changed meanwhile")
        self.writes.append((size, tuple(victims)))
        for name in victims:
            self._world.end(name)
        self.size = size
        self.come()

    def come(self) -> None:
        """Start requested units, up to the quota."""
        while len(self._world.units) < min(self.size, self.quota):
            self._numbers += 1
            self._world.start(f"w{self._numbers}", STARTS)

    def close(self) -> None:
        """Do nothing."""

    def _fail(self) -> None:
        if self.fails is not None:
            raise self.fails


class SimulatedStore(StoreOverrides):
    """Store wrapper that takes its clock and session owners from the simulation."""

    def __init__(self, world: ScaleWorld, path: Path) -> None:
        self._world = world
        super().__init__(open_store(f"sqlite:///{path}"))

    def now(self) -> float:
        return self._world.clock.seconds

    def list_owners_by_worker(self, ids: Sequence[WorkerId]) -> list[Any]:
        return [
            SimpleNamespace(worker_id=unit.id, run_id="run" if number < unit.busy else None)
            for unit in self._world.units.values()
            for number in range(unit.busy + unit.parked)
            if unit.id in ids
        ]

    def list_tied_workers(self) -> set[WorkerId]:
        return self._world.tied

    def filter_names_owning_sessions(self, names: Sequence[str], *, host: str | None = None) -> set[str]:
        return {unit.name for unit in self._world.units.values() if unit.name in names and unit.busy + unit.parked}


class ScaleWorld:
    """Simulated pool with `slots` slots per unit. `books` is the path of a migrated SQLite database."""

    def __init__(self, books: Path, *, slots: int = 1) -> None:
        self.clock = ManualClock()
        self.slots = slots
        self.units: dict[str, Unit] = {}
        self.ready = 0
        self.begun_ready = 0
        self.sure = True
        self.others: list[WorkerReport] = []
        """Workers of the pool that its target does not have."""
        self.bound: dict[str, int] = {}
        self.tied: set[WorkerId] = set()
        """Workers with a sleeping run that no other host can restore."""
        self.interrupted: list[str] = []
        self.ended: list[str] = []
        self.target = FakeTarget(self)
        self.store: Any = SimulatedStore(self, books)
        self._ids = 0

    def close(self) -> None:
        self.store.real.close()

    def have(self, busy: int, idle: int = 0) -> None:
        """Populate the pool with established busy and idle workers."""
        for number in range(1, busy + idle + 1):
            unit = self.start(f"w{number}", timedelta(0))
            unit.born -= 1000 - number
            unit.busy = 1 if number <= busy else 0
        self.target.size = self.target._numbers = busy + idle

    def start(self, name: str, after: timedelta) -> Unit:
        timestamp = self.clock.seconds + after.total_seconds()
        self.units[name] = Unit(name, begins=timestamp, born=timestamp)
        return self.units[name]

    def end(self, name: str) -> None:
        unit = self.units.pop(name)
        self.ended.append(name)
        if unit.busy:
            self.interrupted.append(name)

    def restart(self, name: str) -> None:
        """Restart a worker with a new ID and fresh state."""
        old = self.units[name]
        self.units[name] = Unit(name, begins=self.clock.seconds, born=self.clock.seconds, nonce=old.nonce + 1)

    def leader(self, rules: sizing.SizingRules = QUICK, holder: str = "one", **more: Any) -> Autoscaler:
        signals = SimpleNamespace(view=lambda pool: self._view())
        return Autoscaler(
            store=self.store,
            broker=SimpleNamespace(notify_workers=lambda *a, **k: None),  # type: ignore[arg-type]
            signals=signals,  # type: ignore[arg-type]
            target=more.pop("target", self.target),
            single_use=more.pop("single_use", None),
            telemetry=more.pop("telemetry", NullTelemetry()),
            rules=ScaleRules(pool=POOL, scaling=rules, **more),
            clock=self.clock,
            ids=self,
            holder=holder,
        )

    def passes(self, leader: Autoscaler, count: int = 1, *, seconds: float = 5) -> None:
        """Run `count` leader passes, letting workers process commands after each."""
        for _ in range(count):
            leader()
            self.tick(seconds)

    def tick(self, seconds: float) -> None:
        self.clock.seconds += seconds
        for unit in self.units.values():
            for command in [] if unit.deaf else self.store.commands.take_commands(unit.id):
                unit.commands.append(command.kind.value)
                unit.drain_options = dict(command.data)
                unit.cordoned = unit.draining = command.kind is not CommandKind.UNCORDON

    def decisions(self) -> list[ScaleDecision]:
        """Return the decisions, oldest first."""
        return list(self.store.scaling.list_scale_decisions(DecisionFilter(pool=POOL)).items)[::-1]

    def outcomes(self) -> list[tuple[int, int, ScaleOutcome]]:
        return [(each.current, each.desired, each.outcome) for each in self.decisions()]

    def going(self) -> set[str]:
        found = self.store.scaling.get_open_decision(POOL)
        return set() if found is None else set(found.going)

    def new(self, kind: str) -> str:
        self._ids += 1
        return f"{kind}_{self._ids:06d}"

    def _view(self) -> PoolView:
        here = [each for each in self.units.values() if each.begins <= self.clock.seconds and not each.silent]
        reports = (*(each.report(slots=self.slots) for each in here), *self.others)
        taking = [each for each in reports if each.accepts_runs]
        signals = Signals(
            ready=self.ready,
            running=sum(each.busy for each in (*self.units.values(), *self.others)),
            waiting=len(self.tied),
            slots=sum(each.slots for each in taking),
            idle_slots=sum(each.slots - each.busy for each in taking),
            sure=self.sure,
        )
        return PoolView(pool=POOL, signals=signals, workers=reports, bound=self.bound, begun_ready=self.begun_ready)


def bounds(minimum: int, maximum: int) -> sizing.SizingRules:
    """Return the default test rules with the given size limits."""
    return replace(QUICK, minimum=minimum, maximum=maximum)
