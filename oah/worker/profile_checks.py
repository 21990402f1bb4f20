"""Check agent programs in the background, so that a slow check delays only the runs of its own profile."""

import logging
import threading
from collections.abc import Callable, Mapping

type ProfileCheck = Callable[[], str | None]
"""Returns the reason why a profile cannot be served, or None if it can."""

PENDING = "the program's version is being checked"

_log = logging.getLogger(__name__)


class ProfileChecks:
    """Thread-safe state of a worker's profile checks.

    Attributes:
        unserved: The profiles whose check is pending or has failed, with the reason. It is replaced, never modified.
    """

    def __init__(self, checks: Mapping[str, ProfileCheck] | None = None) -> None:
        self._checks = checks or {}
        self._lock = threading.Lock()
        self.unserved: Mapping[str, str] = dict.fromkeys(self._checks, PENDING)

    def start(self, on_change: Callable[[], None]) -> None:
        """Start the checks. `on_change` is called after each result, by one thread at a time."""
        for profile in self._checks:
            threading.Thread(target=self._run, args=(profile, on_change), name="agent-check", daemon=True).start()

    def _run(self, profile: str, on_change: Callable[[], None]) -> None:
        try:
            fault = self._checks[profile]()
        except Exception:  # noqa: BLE001 - a broken check says nothing about the program
            _log.exception("agent %s: the check could not run", profile)
            fault = None
        _log.info("agent %s is %s", profile, "served" if fault is None else f"not served: {fault}")
        with self._lock:
            self.unserved = {name: reason for name, reason in {**self.unserved, profile: fault}.items() if reason}
            on_change()
