"""Advance an attempt for each assignment."""

from collections.abc import Callable

from oah.ports.secrets import Secrets
from oah.ports.store.store import Store
from oah.worker.dispatch.settler import Settler
from oah.worker.execution.attempt import Attempt, AttemptServices
from oah.worker.execution.turn_control import AttemptControl
from oah.worker.rules import ProfileRules
from oah.worker.state.assignments import Assignment, ExecutionResult, ReleasedAttempt


class AttemptExecutor:
    """Executes assignments. Called concurrently from slot threads."""

    def __init__(
        self,
        services: AttemptServices,
        settler: Settler,
        *,
        store: Store,
        secrets: Secrets,
        profile: Callable[[str], ProfileRules],
        output_limit: int,
        refresh_deadlines: Callable[[], None],
    ) -> None:
        self._services = services
        self._settler = settler
        self._store = store
        self._secrets = secrets
        self._profile = profile
        self._output_limit = output_limit
        self._refresh_deadlines = refresh_deadlines

    def __call__(self, assignment: Assignment) -> None:
        """Start or resume an attempt, and pass its result to the settler unless the lease was lost."""
        suspended = assignment.suspended
        result = self._start(assignment) if suspended is None else suspended.resume()
        if isinstance(result, ReleasedAttempt):
            self._services.breakers.finish_return(assignment.started)
        if result is not None:
            self._settler.queue_results(result)

    def _start(self, assignment: Assignment) -> ExecutionResult | None:
        fence = assignment.fence
        lease = self._services.leases.get_by_fence(fence)
        if lease is None:
            self._services.leases.drop(fence.session_id, fence.token)
            return None
        control = AttemptControl(
            assignment,
            lease,
            self._settler,
            self._services.clock,
            store=self._store,
            secrets=self._secrets,
            output_limit=self._output_limit,
            refresh_deadlines=self._refresh_deadlines,
        )
        return Attempt(self._services, control, self._profile(assignment.started.session.lane.profile)).advance()
