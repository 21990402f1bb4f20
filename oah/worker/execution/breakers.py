"""Report the outcome of an attempt to the circuit breakers, which may return its run to the queue."""

from __future__ import annotations

import logging
from dataclasses import dataclass, replace
from enum import Enum, auto

from oah.core.model.dispatch.breaker import Circuit, CircuitKind, Failure
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.runs.error_owners import Need, get_fault
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.core.model.runs.turn import Continue, Prompt, Turn
from oah.core.model.sessions.session import Session
from oah.core.policy.dispatch.breaker import Withdrawal, may_move
from oah.core.policy.dispatch.circuits import find_failed_system, find_provider_circuit, find_repository_circuit
from oah.errors import OahError
from oah.ports.agent import TurnResult, TurnStatus
from oah.ports.store.types import StartedRun
from oah.worker.context import WorkerContext
from oah.worker.execution.program_breaker import ProgramBreaker

log = logging.getLogger(__name__)


class Reach(Enum):
    """How far an attempt got."""

    NO_INPUT = auto()
    NO_RESPONSE = auto()
    """The agent got the run's input, but called no tool and reported no output tokens."""
    UNKNOWN = auto()
    """It may have done anything, as a script can."""
    MODEL = auto()
    """The model has responded."""


def extend_reach(earlier: Reach, turn: Turn, result: TurnResult, *, has_model: bool, has_called_tool: bool) -> Reach:
    """Return how far an attempt has got after another turn."""
    has_response = result.status is TurnStatus.COMPLETED or has_called_tool or result.usage.output_tokens
    if earlier is Reach.MODEL or (has_model and has_response):
        return Reach.MODEL
    if earlier is not Reach.NO_INPUT or not isinstance(turn, Prompt | Continue):
        return Reach.UNKNOWN
    if get_fault(result.error_code).needs is Need.PROGRAM:  # Some programs start only with their turn.
        return Reach.NO_INPUT
    return Reach.NO_RESPONSE if has_model else Reach.UNKNOWN


@dataclass(frozen=True, slots=True)
class Breakers:
    """Called from a slot's thread before the slot is freed, so that the next start sees the result."""

    context: WorkerContext
    programs: ProgramBreaker

    def report(self, started: StartedRun, outcome: Outcome, reach: Reach) -> bool:
        """Return whether the run goes back to the queue. If a store is unavailable, the outcome stands."""
        if not self.context.rules.breaker_delay:
            return False
        error = outcome.error if outcome.status is RunStatus.FAILED else None
        try:
            if error and get_fault(error.code).needs and reach is not Reach.MODEL and self._move(started, error, reach):
                return True
            self._record_success(started, outcome, reach)
            return error is not None and self._record_failure(started, error, reach)
        except OahError as problem:
            log.warning("run %s: cannot update the circuit breakers: %s", started.run.id, problem)
            return False

    def _move(self, started: StartedRun, error: RunError, reach: Reach) -> bool:
        withdrawal = self.programs.examine(started.session.lane.profile, error)
        if withdrawal is Withdrawal.NONE or reach is not Reach.NO_INPUT:
            return False
        store = self.context.store
        home = store.sessions.get_session(started.session.id, None).home
        is_pinned = home is not None and home.pinned_location is not None
        earlier = [each.outcome for each in store.runs.list_attempts(started.run.id)[:-1]]
        if not may_move(
            started.run, earlier, withdrawal, is_pinned=is_pinned, is_single_use=self.context.use is not None
        ):
            return False
        store.conversations.end_preferences([started.session.id])
        return True

    def _record_success(self, started: StartedRun, outcome: Outcome, reach: Reach) -> None:
        circuits = []
        if reach is Reach.MODEL and not (outcome.error and _find_system(outcome.error, reach) is CircuitKind.PROVIDER):
            circuits.append(self._find_circuit(started.session, CircuitKind.PROVIDER))
        if outcome.status is RunStatus.COMPLETED:
            circuits.append(self._find_circuit(started.session, CircuitKind.REPOSITORY))
        if any(circuits) and started.run.started_at is not None:
            self.context.store.breakers.record_success(list(filter(None, circuits)), started.run.started_at)

    def _record_failure(self, started: StartedRun, error: RunError, reach: Reach) -> bool:
        kind = _find_system(error, reach)
        circuit = None if kind is None else self._find_circuit(started.session, kind)
        if circuit is None or started.run.started_at is None:
            return False
        follows_work = kind is CircuitKind.REPOSITORY and reach is not Reach.NO_INPUT
        if kind is CircuitKind.REPOSITORY and not follows_work:  # A clone does not use the token for the forge's API.
            circuit = replace(circuit, secrets=circuit.secrets[:1])
        failure = Failure(
            circuit=circuit,
            session_id=started.session.id,
            code=error.code,
            started_at=started.run.started_at,
            is_repeatable=reach is Reach.NO_INPUT or (reach is Reach.NO_RESPONSE and self._may_repeat(started)),
            follows_work=follows_work,
            max_delay=self.context.rules.breaker_delay,
        )
        return self.context.store.breakers.record_failure(failure)

    def _may_repeat(self, started: StartedRun) -> bool:
        """Return whether the agent may get its input twice, which the recovery strategy `fail` rules out."""
        owners = self.context.store.owners.get_owners([started.session.id])
        return not any(map(self.context.recover.fails_lost_runs, owners))

    def _find_circuit(self, session: Session, kind: CircuitKind) -> Circuit | None:
        if kind is CircuitKind.REPOSITORY:
            return find_repository_circuit(session)
        profile = self.context.profile(session.lane.profile)
        return find_provider_circuit(session, profile.provider or ProviderRules()) if profile.has_model else None


def _find_system(error: RunError, reach: Reach) -> CircuitKind | None:
    has_input = reach is not Reach.NO_INPUT
    has_response = reach in (Reach.MODEL, Reach.UNKNOWN)
    return find_failed_system(error.code, error.message, has_input=has_input, has_response=has_response)
