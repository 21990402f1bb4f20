"""Advance an attempt for each assignment."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from oah.ports.secrets import Secrets
from oah.ports.store.store import Store
from oah.worker.dispatch.settler import Settler
from oah.worker.execution.attempt import Attempt, AttemptServices
from oah.worker.execution.turn_control import AttemptControl
from oah.worker.rules import ProfileRules
from oah.worker.state.assignments import Assignment, ExecutionResult, ReleasedAttempt


@dataclass(frozen=True, slots=True)
class AttemptExecutor:
    """Executes assignments. Called concurrently from slot threads."""

    services: AttemptServices
    settler: Settler
    _: KW_ONLY
    store: Store
    secrets: Secrets
    profile: Callable[[str], ProfileRules]
    output_limit: int
    refresh_deadlines: Callable[[], None]

    def __call__(self, assignment: Assignment) -> None:
        """Start or resume an attempt, and pass its result to the settler unless the lease was lost."""
        suspended = assignment.suspended
        result = self._start(assignment) if suspended is None else suspended.resume()
        if isinstance(result, ReleasedAttempt):
            self.services.breakers.finish_return(assignment.started)
        if result is not None:
            self.settler.queue_results(result)

    def _start(self, assignment: Assignment) -> ExecutionResult | None:
        fence = assignment.fence
        lease = self.services.leases.get_by_fence(fence)
        if lease is None:
            self.services.leases.drop(fence.session_id, fence.token)
            return None
        control = AttemptControl(
            assignment,
            lease,
            self.settler,
            self.services.clock,
            store=self.store,
            secrets=self.secrets,
            output_limit=self.output_limit,
            refresh_deadlines=self.refresh_deadlines,
        )
        return Attempt(self.services, control, self.profile(assignment.started.session.lane.profile)).advance()
