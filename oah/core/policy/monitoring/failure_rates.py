"""Decide whether a pool's recent failures point to a fault of the deployment."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.runs.error_owners import get_fault

WINDOW = timedelta(minutes=15)
MAX_RUNS = 2000
"""Only this many of the latest runs in the window are examined."""
_MIN_FAULTS = 5
_MIN_SHARE = 0.25


@dataclass(frozen=True, slots=True)
class PoolOutcomes:
    """A pool's recently finished runs, without the cancelled ones. `errors` counts the failed ones by error code."""

    pool: str
    finished: int
    errors: Mapping[str, int]

    @property
    def is_failing(self) -> bool:
        """Whether many runs failed because of a worker or a dependency."""
        faults = sum(count for code, count in self.errors.items() if get_fault(code).is_platform)
        return faults >= max(_MIN_FAULTS, _MIN_SHARE * self.finished)
