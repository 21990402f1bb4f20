"""Decide whether a pool's recent failures point to a fault of the deployment."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta

WINDOW = timedelta(minutes=15)
MAX_RUNS = 2000
"""Only this many of the latest runs in the window are examined."""
_MIN_FAULTS = 5
_MIN_SHARE = 0.25
_TASK_OUTCOMES = frozenset(
    {
        "agent_raised",
        "budget_exhausted",
        "check_failed",
        "command_refused",
        "deadline_exceeded",
        "exit_nonzero",
        "idle_timeout",
        "output_invalid",
        "prompt_blocked",
        "provider_context_too_long",
        "publish_conflict",
        "publish_contains_secret",
        "publish_held",
        "run_timeout",
        "step_timeout",
        "usage_limit",
        "wait_timeout",
    }
)
"""Errors that a task or its own limits cause on a healthy deployment."""


def is_platform_fault(code: str) -> bool:
    """Return whether an error code has a cause outside the task."""
    return code not in _TASK_OUTCOMES


@dataclass(frozen=True, slots=True)
class PoolOutcomes:
    """A pool's recently finished runs, without the cancelled ones. `errors` counts the failed ones by error code."""

    pool: str
    finished: int
    errors: Mapping[str, int]

    @property
    def is_failing(self) -> bool:
        """Whether many runs failed for a reason outside their tasks."""
        faults = sum(count for code, count in self.errors.items() if is_platform_fault(code))
        return faults >= max(_MIN_FAULTS, _MIN_SHARE * self.finished)
