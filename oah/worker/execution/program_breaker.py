"""Leave a profile to healthy peers while its program, or git, cannot start on this worker."""

import contextlib
import logging
import threading
from collections.abc import Callable
from dataclasses import replace

from oah.core.model.dispatch.breaker import WorkerFault
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import WorkerId
from oah.core.model.runs.run import RunError
from oah.core.policy.dispatch.breaker import CHECK_INTERVAL, Withdrawal, choose_withdrawal
from oah.errors import Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.worker.broken_profiles import BrokenProfile, BrokenProfiles
from oah.worker.rules import WorkerRules

log = logging.getLogger(__name__)

_CHECK_SECONDS = CHECK_INTERVAL.total_seconds()


class ProgramBreaker:
    """Checks whether a failed start is this worker's fault, and withdraws the profile if it is.

    Thread-safe. A slot waits for the check of its own failure, so that it cannot fail further runs meanwhile.
    """

    def __init__(
        self,
        *,
        broken_profiles: BrokenProfiles,
        broker: Broker,
        clock: Clock,
        find_start_fault: Callable[[str, str], str | None],
        place: str | None,
        pool: str,
        rules: WorkerRules,
        worker_id: WorkerId,
        on_change: Callable[[], None],
    ) -> None:
        self._broker = broker
        self._clock = clock
        self._find_start_fault = find_start_fault
        self._place = place
        self._pool = pool
        self._rules = rules
        self._worker_id = worker_id
        self._broken = broken_profiles
        self._on_change = on_change
        self._lock = threading.Lock()
        self._is_check_requested = threading.Event()
        self._cleared: dict[str, tuple[RunError, float]] = {}
        """For each profile, the last error that proved to be a session's own, and when to check it again."""

    def examine(self, profile: str, error: RunError) -> Withdrawal:
        """Find out whether a failed start is this worker's fault, and return the work that its peers take over."""
        with self._lock:
            entry = self._broken.entries.get(profile) or self._find_fault(profile, error)
            if entry is None:
                return Withdrawal.NONE
            self._store(profile, replace(entry, fault=replace(entry.fault, runs=entry.fault.runs + 1)))
            return entry.withdrawal

    def request_check(self) -> None:
        """Make the next pass check every broken profile."""
        self._is_check_requested.set()

    def __call__(self) -> None:
        """Serve a profile again once its check passes, or once no healthy peer is left."""
        is_requested = self._is_check_requested.is_set()
        self._is_check_requested.clear()
        for profile in self._broken.entries:
            with self._lock:
                self._store(profile, self._review(profile, self._broken.entries[profile], is_requested=is_requested))

    def _find_fault(self, profile: str, error: RunError) -> BrokenProfile | None:
        clock = self._clock
        cleared_error, until = self._cleared.get(profile, (None, 0.0))
        if cleared_error == error and clock.monotonic() < until:
            return None
        withdrawal = self._read_peers(profile)
        if withdrawal is Withdrawal.NONE:
            return None
        reason = self._find_start_fault(profile, error.code)
        now = clock.monotonic()
        if reason is None:
            self._cleared[profile] = (error, now + _CHECK_SECONDS)
            return None
        fault = WorkerFault(code=error.code, reason=reason, since=clock.now(), runs=0)
        return BrokenProfile(fault=fault, withdrawal=withdrawal, peer_seen_at=now, next_check_at=now + _CHECK_SECONDS)

    def _review(self, profile: str, entry: BrokenProfile, *, is_requested: bool) -> BrokenProfile | None:
        now = self._clock.monotonic()
        if is_requested or now >= entry.next_check_at:
            if self._find_start_fault(profile, entry.fault.code) is None:
                return None
            entry = replace(entry, next_check_at=now + _CHECK_SECONDS)
        with contextlib.suppress(Unavailable):
            withdrawal = self._read_peers(profile)
            if withdrawal is Withdrawal.NONE:
                # The registry is also empty for a short time after Redis has lost its data.
                is_alone = now - entry.peer_seen_at > self._rules.lease.total_seconds()
                return replace(entry, withdrawal=withdrawal) if is_alone else entry
            entry = replace(entry, withdrawal=withdrawal)
        return replace(entry, peer_seen_at=now)

    def _read_peers(self, profile: str) -> Withdrawal:
        workers = self._broker.list_recent_workers()
        return choose_withdrawal(Lane(self._pool, profile), self._worker_id, self._place, workers)

    def _store(self, profile: str, entry: BrokenProfile | None) -> None:
        before = self._broken.get_withdrawal(profile)
        entries = {**self._broken.entries, profile: entry}
        self._broken.entries = {name: each for name, each in entries.items() if each is not None}
        if entry is None:
            log.info("agent %s starts again", profile)
        elif entry.withdrawal is before:
            return
        elif entry.withdrawal is Withdrawal.NONE:
            log.error("agent %s is broken, but no healthy worker can take its runs", profile)
        else:
            log.error("agent %s is left to other workers: %s", profile, entry.fault.reason)
        self._on_change()
