"""Leave a workspace's sessions to other workers while only this worker fails them.

`oah.core.policy.dispatch.avoidance` defines the terms.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import timedelta

from oah.core.model.dispatch.breaker import Avoidance
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import WorkerId, WorkspaceId
from oah.core.policy.dispatch import avoidance as policy
from oah.core.policy.dispatch.avoidance import Streak
from oah.core.policy.dispatch.breaker import (
    FAILURES_TO_OPEN,
    MEMORY,
    OPENING_INTERVAL,
    Withdrawal,
    choose_withdrawal,
    extend_interval,
)
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.store.dispatch.breakers import BreakerStore
from oah.ports.store.types import StartedRun
from oah.worker.avoided_work import AvoidedWork

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Entry:
    """A streak of failures, and which of that work the worker leaves to its peers.

    `until` is the monotonic time at which the worker tries the work again.
    """

    streak: Streak
    until: float
    interval: timedelta | None = None
    """The wait before the worker tries the work again, or None if it has not avoided the work yet."""
    withdrawal: Withdrawal = Withdrawal.NONE
    workspace: str = ""
    is_confirmed: bool = False


class Avoider:
    """Tracks this worker's streaks of failures, and decides which work it leaves to its peers.

    Slot threads report their attempts, and a loop reviews the streaks. Thread-safe. Methods may raise `Unavailable`.
    """

    def __init__(
        self,
        worker_id: WorkerId,
        place: str | None,
        *,
        store: BreakerStore,
        broker: Broker,
        clock: Clock,
        avoided: AvoidedWork,
        max_delay: timedelta,
        on_change: Callable[[], None],
    ) -> None:
        self._worker_id = worker_id
        self._place = place
        self._store = store
        self._broker = broker
        self._clock = clock
        self._avoided = avoided
        self._max_delay = max_delay
        self._on_change = on_change
        self._lock = threading.Lock()
        self._entries: dict[tuple[WorkspaceId, Lane], _Entry] = {}

    def add_failure(
        self, started: StartedRun, code: str, circuit_id: str | None, move: Callable[[Withdrawal], bool]
    ) -> bool | None:
        """Count a failure that may be this worker's own fault.

        If the worker now leaves such work to its peers, call `move` and return its result, which says whether this run
        goes to a peer. Otherwise return None.
        """
        run = started.run
        with self._lock:
            entry = self._extend_streak(started, code, circuit_id)
            self._keep(entry)
            if entry.streak.failures < FAILURES_TO_OPEN:
                return None
            entry = self._compare(entry, has_failed=True, has_limit=bool(run.deadline_at or run.parent_run_id))
            if entry.withdrawal is Withdrawal.NONE:
                self._keep(entry)
                return None
            is_moved = move(entry.withdrawal)
            now = self._clock.monotonic()
            if now >= entry.until:  # Otherwise the attempt began before the worker avoided the work.
                interval = extend_interval(entry.interval or OPENING_INTERVAL, self._max_delay, is_free=is_moved)
                entry = replace(entry, interval=interval, until=now + interval.total_seconds())
            self._keep(entry)
            return is_moved

    def add_success(self, started: StartedRun) -> None:
        """End the streak of failures in a successful run's workspace and lane.

        An attempt that started before the streak does not count, because it may have passed before the fault began.
        """
        key = (started.session.workspace_id, started.session.lane)
        if key not in self._entries:
            return
        with self._lock:
            entry = self._entries.get(key)
            if entry and started.run.started_at and started.run.started_at >= entry.streak.since:
                self._forget(entry)

    def reset(self) -> None:
        """Forget all streaks, because an operator has repaired the worker."""
        with self._lock:
            for entry in list(self._entries.values()):
                self._forget(entry)

    def __call__(self) -> None:
        """Check whether the peers can still take the avoided work, and forget the old streaks."""
        with self._lock:
            for entry in list(self._entries.values()):
                if self._clock.monotonic() > entry.until + MEMORY.total_seconds():
                    self._forget(entry)
                elif (
                    entry.is_confirmed
                    or entry.withdrawal is not Withdrawal.NONE
                    or self._clock.monotonic() < entry.until
                ):
                    self._keep(self._compare(entry, has_failed=False, has_limit=False))

    def _extend_streak(self, started: StartedRun, code: str, circuit_id: str | None) -> _Entry:
        session = started.session
        now = self._clock.monotonic()
        if entry := self._entries.get((session.workspace_id, session.lane)):
            streak = replace(entry.streak, code=code, circuit_id=circuit_id, failures=entry.streak.failures + 1)
            return replace(entry, streak=streak, until=max(entry.until, now))
        assert started.run.started_at is not None
        streak = Streak(
            worker_id=self._worker_id,
            workspace_id=session.workspace_id,
            lane=session.lane,
            code=code,
            circuit_id=circuit_id,
            since=started.run.started_at,
            failures=1,
        )
        return _Entry(streak=streak, until=now)

    def _compare(self, entry: _Entry, *, has_failed: bool, has_limit: bool) -> _Entry:
        """Compare a streak with the peers' results, and decide which of its sessions they take over.

        `has_failed` means that a run has just failed, and `has_limit` that this run has a deadline or a parent.
        """
        streak = entry.streak
        seen = self._store.compare_workers(streak)
        if has_failed or seen.is_shared_fault:
            entry = replace(entry, is_confirmed=policy.is_workers_fault(seen))
        if not has_failed and self._clock.monotonic() >= entry.until:
            return replace(entry, withdrawal=Withdrawal.NONE)
        is_urgent = has_limit or seen.has_limited_run or (seen.has_lone_run and not has_failed)
        workers = self._broker.list_workers() if is_urgent else self._broker.list_recent_workers()
        peers = policy.list_substitutes(streak, seen, workers, is_urgent=is_urgent)
        if peers and seen.has_waiting_run:  # This worker may have taken the wake token that a peer waits for.
            self._broker.wake([streak.lane])
        withdrawal = choose_withdrawal(streak.lane, self._worker_id, self._place, peers)
        return replace(entry, withdrawal=withdrawal, workspace=seen.workspace)

    def _keep(self, entry: _Entry) -> None:
        self._entries[entry.streak.workspace_id, entry.streak.lane] = entry
        self._publish()

    def _forget(self, entry: _Entry) -> None:
        del self._entries[entry.streak.workspace_id, entry.streak.lane]
        self._publish()

    def _publish(self) -> None:
        entries = self._entries.values()
        claims = tuple((lane, each.streak.workspace_id) for each in entries for lane in self._list_lanes(each))
        reported = (each for each in entries if each.is_confirmed or each.withdrawal is not Withdrawal.NONE)
        reports = tuple(map(_build_report, reported))
        if claims != self._avoided.claims:
            names = sorted({f"{lane.profile} in workspace {workspace_id}" for lane, workspace_id in claims})
            log.warning("work that this worker leaves to its peers: %s", ", ".join(names) or "none")
        if (claims, reports) != (self._avoided.claims, self._avoided.reports):
            self._avoided.claims = claims
            self._avoided.reports = reports
            self._on_change()

    def _list_lanes(self, entry: _Entry) -> tuple[Lane, ...]:
        lane = entry.streak.lane
        if entry.withdrawal is Withdrawal.ALL and self._place is not None:
            return (lane, lane.with_host(self._place))
        return () if entry.withdrawal is Withdrawal.NONE else (lane,)


def _build_report(entry: _Entry) -> Avoidance:
    streak = entry.streak
    return Avoidance(
        workspace_id=streak.workspace_id,
        workspace=entry.workspace,
        profile=streak.lane.profile,
        code=streak.code,
        since=streak.since,
        runs=streak.failures,
        is_confirmed=entry.is_confirmed,
    )
