"""The state that decides whether a worker takes runs, and whether it is leaving. All of its threads share it."""

from dataclasses import dataclass

from oah.core.model.fleet.drain import DrainOptions
from oah.core.model.fleet.worker import WorkerState


@dataclass(slots=True, kw_only=True)
class Lifecycle:
    """A worker's way from its start to its end.

    Attributes:
        phase: `starting`, `idle` or `stopping`. A worker that serves runs counts as `idle` here.
        drain: The drain command that is in effect, if any.
        crash: The first unexpected error of any thread, which ends the worker.
    """

    phase: WorkerState = WorkerState.STARTING
    drain: DrainOptions | None = None
    crash: BaseException | None = None

    @property
    def is_stopping(self) -> bool:
        """Whether the shutdown has begun."""
        return self.phase is WorkerState.STOPPING

    @property
    def is_leaving(self) -> bool:
        """Whether the worker drains or shuts down."""
        return self.drain is not None or self.is_stopping

    def describe(self, *, is_working: bool) -> WorkerState:
        """Return the state to report, which is `busy` while any slot has an assignment."""
        return WorkerState.BUSY if is_working and self.phase is WorkerState.IDLE else self.phase

    def record_crash(self, error: BaseException) -> None:
        """Keep an error, unless there is an earlier one."""
        self.crash = self.crash or error


@dataclass(slots=True, kw_only=True)
class Intake:
    """The independent reasons why a worker claims no runs, or only some.

    Attributes:
        stopped: Whether all claims have stopped, including those of waiting runs that can resume.
        draining: Whether the shutdown has begun. Like the next two, it blocks only new runs.
        is_backing_off: Whether the last claim or start failed. The claimer tries again by itself.
        takes_released: Whether the worker claims the runs that a rollout has released.
    """

    stopped: bool = False
    draining: bool = False
    cordoned: bool = False
    under_pressure: bool = False
    is_backing_off: bool = False
    takes_released: bool = True

    @property
    def accepting(self) -> bool:
        """Whether the worker accepts new runs."""
        return not (self.stopped or self.cordoned or self.draining or self.under_pressure)
