"""The workload that OAH and its peers are given."""

from typing import NamedTuple, Self

PAYLOAD = "x" * 190
RUNS_PER_SESSION = 4
BATCH_SIZE = 100
IDLE_GAP_SECONDS = 0.02
"""Pause between latency samples, so that each finds an idle worker."""

# An agent's turn. Each tool call follows one piece of text, and the turn ends with its usage.
TOOL_CALLS = 10
TOOL_SECONDS = 0.005
"""Without a duration, a system could store the start and the end of a call together."""
TEXT = "The tests cover this change, so the next step is to run them again.\n"
TOOL_NAME = "Bash"
TOOL_INPUT = {"command": "make test"}
TOOL_OUTPUT = "12 passed"
INPUT_TOKENS = 1_200
OUTPUT_TOKENS = 300
TURNS_PER_VIEWER = 10
SESSIONS_PER_SLOT = 2


class Turn(NamedTuple):
    """The size of a turn. OAH's agents read it from their input."""

    calls: int = TOOL_CALLS
    call_seconds: float = TOOL_SECONDS

    def to_input(self) -> str:
        """Return the input of a run."""
        return f"{self.calls} {self.call_seconds} {PAYLOAD}"

    @classmethod
    def from_input(cls, text: str) -> Self:
        """Parse the result of `to_input`."""
        calls, seconds, _ = text.split(maxsplit=2)
        return cls(int(calls), float(seconds))
