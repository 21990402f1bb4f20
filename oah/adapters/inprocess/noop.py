"""The `noop` agent, which replies immediately in memory so that benchmarks measure only OAH's overhead."""

from collections.abc import Mapping
from datetime import timedelta

from oah.core.dialogue.marker import find_input_error
from oah.core.model.runs.steering import LoggedInputs
from oah.errors import Conflict, NotFound
from oah.ports.agent import (
    MAX_RESULT_BYTES,
    Agent,
    AgentFactory,
    AgentSpec,
    ResumeInfo,
    TurnControl,
    TurnRequest,
    TurnResult,
    TurnStatus,
)
from oah.ports.store.fleet.commands import InputDelivery

PROFILE = "noop"


class NoopAgent:
    """Agent that echoes its input."""

    def __init__(self, agent_id: str) -> None:
        self._agent_id = agent_id
        self._closed = False

    @property
    def agent_id(self) -> str:
        return self._agent_id

    @property
    def warm(self) -> bool:
        return not self._closed

    @property
    def resume_info(self) -> ResumeInfo:
        """Always a fresh start, since this agent has no conversation state."""
        return ResumeInfo()

    def find_file_change(self) -> str | None:
        """Return None, since this agent sees no files."""
        return None

    def bind(self, *, run_id: str, attempt: int) -> None:
        """Do nothing, since this agent has no recording."""

    def run_turn(self, request: TurnRequest, control: TurnControl) -> TurnResult:
        """Return the input as the output."""
        fault = find_input_error(request.input, limit=MAX_RESULT_BYTES)
        if fault is not None:
            return TurnResult(status=TurnStatus.FAILED, error_code=fault[0], error_message=fault[1], keep_warm=True)
        if control.cancel_requested():
            return TurnResult(status=TurnStatus.CANCELLED, keep_warm=True)
        return TurnResult(status=TurnStatus.COMPLETED, output=request.input, exit_code=0, keep_warm=True)

    def finish_attempt(self) -> str | None:
        """Return None, since this agent has no recording."""
        return None

    def resume(self, request: TurnRequest, answer: str | None, control: TurnControl) -> TurnResult:
        """Raise Conflict `not_waiting`, since this agent never asks questions."""
        raise Conflict("the agent has no waiting turn", code="not_waiting")

    def has_pending_question(self) -> bool:
        return True

    def identify_only_call(self) -> str | None:
        return None

    def is_question_untouched(self) -> bool:
        return True

    def read_inputs(self) -> LoggedInputs | None:
        return None

    def measure_transcript(self) -> Mapping[str, int]:
        return {}

    def read_transcript(self, since: Mapping[str, int], *, limit: int) -> bytes:
        return b""

    def steer(self, text: str, timeout: timedelta, *, is_answer: bool = False) -> InputDelivery:
        """Report steering as unsupported, since turns finish immediately."""
        return InputDelivery.UNSUPPORTED

    def is_alive(self) -> bool:
        return not self._closed

    def close(self, grace: timedelta) -> bool:
        self._closed = True
        return True


class NoopAgentFactory:
    """Agent factory for the `noop` profile."""

    def profiles(self) -> tuple[str, ...]:
        return (PROFILE,)

    def open(self, spec: AgentSpec) -> NoopAgent:
        if spec.profile != PROFILE:
            raise NotFound(f"agent {spec.profile!r} is not available on this worker", code="unknown_agent")
        return NoopAgent(spec.agent_id)


class AgentsByProfile:
    """Agent factory that delegates to the first factory that supports a profile."""

    def __init__(self, *factories: AgentFactory) -> None:
        self._by_profile: dict[str, AgentFactory] = {}
        for factory in factories:
            for name in factory.profiles():
                self._by_profile.setdefault(name, factory)

    def profiles(self) -> tuple[str, ...]:
        return tuple(sorted(self._by_profile))

    def open(self, spec: AgentSpec) -> Agent:
        factory = self._by_profile.get(spec.profile)
        if factory is None:
            known = ", ".join(self.profiles())
            raise NotFound(f"unknown agent {spec.profile!r}", code="unknown_agent", hint=f"known agents: {known}")
        return factory.open(spec)
