"""One time budget for all the requests with which a caller waits for an accepted run.

Inside `waiting_for`, a request outlasts an outage of the API until the deadline. Without a deadline, it keeps trying
for `OUTAGE_SECONDS`. Event streams follow the same rule everywhere.
"""

import time
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from oah.errors import OahError, Unavailable

OUTAGE_SECONDS = 90.0
"""How long a wait without a deadline tolerates consecutive failures."""
TIMEOUT_MESSAGE = "timed out while waiting for events; nothing was cancelled"
_MIN_REQUEST_SECONDS = 5.0
"""A request may take this long even at the deadline, so that the result of a run that ended in time is not lost."""


@dataclass(frozen=True, slots=True)
class Budget:
    """The time that a wait may take. `deadline` is a `time.monotonic` value."""

    deadline: float | None

    def limit_request(self, seconds: float) -> float:
        """Shorten a request's timeout, so that a silent server cannot hold the caller far beyond the deadline."""
        if self.deadline is None:
            return seconds
        return min(seconds, max(self.deadline - time.monotonic(), _MIN_REQUEST_SECONDS))


@dataclass(slots=True)
class Outage:
    """A series of consecutive failures. Create it at the first one."""

    budget: Budget
    _began_at: float = field(default_factory=time.monotonic)
    _paused_seconds: float = 0.0

    def plan_pause(self, failure: OahError, seconds: float) -> float:
        """Return the pause before the next try, which is at most `seconds`.

        Raises TimeoutError at the deadline. Without a deadline, raises `failure` once the outage has lasted too long.
        """
        now = time.monotonic()
        deadline = self.budget.deadline
        if deadline is not None:
            if now >= deadline:
                raise TimeoutError(TIMEOUT_MESSAGE) from failure
            return min(seconds, deadline - now)
        if max(now - self._began_at, self._paused_seconds) >= OUTAGE_SECONDS:
            raise failure
        self._paused_seconds += seconds
        return seconds


_budget: ContextVar[Budget | None] = ContextVar("budget", default=None)


def get_budget() -> Budget | None:
    """Return the budget of the enclosing `use_budget` or `waiting_for` block."""
    return _budget.get()


@contextmanager
def use_budget(budget: Budget | None) -> Generator[None]:
    """Apply a budget to the requests of the current thread or task. With None, each has only its own retries."""
    token = _budget.set(budget)
    try:
        yield
    finally:
        _budget.reset(token)


@contextmanager
def waiting_for(run_id: str, deadline: float | None = None) -> Generator[None]:
    """Let the block's requests outlast an outage, and name the run in each error."""
    try:
        with use_budget(Budget(deadline)):
            yield
    except OahError as error:
        if run_id not in error.message:
            error.message = f"run {run_id}: {error.message}"
            error.args = (error.message,)
            if isinstance(error, Unavailable):
                error.hint = "; ".join(filter(None, (error.hint, f"the run continues: oah run wait {run_id}")))
        error.run_id = run_id
        raise


def compute_deadline(seconds: float | None) -> float | None:
    """Return the `time.monotonic` value at which a timeout expires."""
    return None if seconds is None else time.monotonic() + seconds
