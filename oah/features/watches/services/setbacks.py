"""Tell a request that keeps failing from an outage, so that it cannot hold up its issue or pull request for ever."""

import logging
from collections.abc import Callable

from oah.errors import AgentError
from oah.ports.repositories import RetryLater
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

_MAX_FAILURES = 3
_MAX_REMEMBERED = 10_000


class Setbacks:
    """Counts the failures of each step of each item. A new leader starts again. Not thread-safe.

    A step follows a successful read of its item, so an outage of the whole forge is not counted.
    """

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._failures: dict[tuple[str, str], tuple[int, str]] = {}

    def attempt[T](self, url: str, step: str, request: Callable[[], T]) -> T:
        """Call `request`, and count its failures to reach the forge for this item and step.

        After `_MAX_FAILURES`, the next call raises AgentError `pull_request_failed`, for which callers have a fallback.
        That call sends nothing, because a write that seems to fail may still arrive. The call after it tries again.
        """
        count, message = self._failures.get((url, step), (0, ""))
        if count >= _MAX_FAILURES:
            self._failures[url, step] = (count - 1, message)
            self._telemetry.count("oah_watch_steps_abandoned_total")
            log.warning("%s: continuing without the %s: %s", url, step, message)
            raise AgentError(f"the request for the {step} keeps failing: {message}", code="pull_request_failed")
        try:
            result = request()
        except AgentError as error:
            if error.code == "repository_unreachable" and not isinstance(error, RetryLater):
                self._failures[url, step] = (count + 1, error.message)
                if len(self._failures) > _MAX_REMEMBERED:
                    del self._failures[next(iter(self._failures))]
            raise
        self._failures.pop((url, step), None)
        return result
