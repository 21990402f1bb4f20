"""Apply one action to many repositories within a request's time, and keep their failures apart."""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from oah.core.model.changes.change import Report, Result
from oah.errors import AgentError, LimitReached, OahError, RequestError
from oah.ports.clock import Clock
from oah.ports.repositories import RetryLater
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

_MAX_SECONDS = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Batches:
    """Runs the loop over repositories that all actions share."""

    clock: Clock
    telemetry: Telemetry

    def apply(self, names: Sequence[str], act: Callable[[str], Report], *, dry_run: bool) -> list[Report]:
        """Call `act` for each repository in `names`, and return one report for each.

        Once the batch's time limit has passed, the remaining repositories are reported as `DEFERRED`. Raises
        `Unavailable`.
        """
        deadline = self.clock.monotonic() + _MAX_SECONDS
        reports = [
            _contain(name, act) if not index or self.clock.monotonic() < deadline else Report(name, Result.DEFERRED)
            for index, name in enumerate(names)
        ]
        for report in () if dry_run else reports:
            self.telemetry.count("oah_change_results_total", result=report.result.value)
        return reports


def explain(error: OahError) -> str:
    """Describe an error in one line."""
    return f"{error.code}: {error.message}" + (f" (hint: {error.hint})" if error.hint else "")


def _contain(name: str, act: Callable[[str], Report]) -> Report:
    try:
        return act(name)
    except RetryLater as error:
        return Report(name, Result.DEFERRED, error.message, retry_after_seconds=error.seconds)
    except (RequestError, AgentError) as error:
        if (wait := find_wait(error)) is not None:
            return Report(name, Result.DEFERRED, error.message, retry_after_seconds=wait)
        log.info("a change was refused in %s: %s", name, error.message)
        return Report(name, Result.REFUSED, explain(error))


def find_wait(error: OahError) -> float | None:
    """Return the seconds to wait before a retry if `error` comes from a workspace's rate limit, or else None."""
    if isinstance(error, LimitReached) and error.code == "rate_limited" and error.retry_after:
        return error.retry_after.total_seconds()
    return None
