"""Leave a workspace's sessions to other workers while an open breaker keeps this worker from them."""

import logging
import threading
from collections.abc import Callable
from contextlib import suppress

from oah.core.model.dispatch.breaker import AvoidedRuns, Breaker, Failure
from oah.core.model.ids import WorkerId, WorkspaceId
from oah.core.policy.dispatch.breaker import Withdrawal, choose_withdrawal
from oah.core.policy.dispatch.worker_breaker import Comparison, Restraint, choose_restraint
from oah.errors import NotFound
from oah.ports.broker.protocol import Broker
from oah.ports.store.dispatch.breakers import BreakerStore
from oah.worker.avoided_work import AvoidedWork

log = logging.getLogger(__name__)


class WorkerBreakers:
    """Applies this worker's open breakers to its claims. The leader chooses their trials, as for any breaker.

    Slot threads report their failures, and a loop follows the breakers. Thread-safe. Methods may raise `Unavailable`.
    """

    def __init__(
        self,
        worker_id: WorkerId,
        place: str | None,
        *,
        store: BreakerStore,
        broker: Broker,
        avoided: AvoidedWork,
        on_change: Callable[[], None],
    ) -> None:
        self._worker_id = worker_id
        self._place = place
        self._store = store
        self._broker = broker
        self._avoided = avoided
        self._on_change = on_change
        self._lock = threading.Lock()
        self._has_open_breaker = False
        self._failed_workspaces: set[WorkspaceId] = set()

    def has_failed_in(self, workspace_id: WorkspaceId) -> bool:
        """Return whether this worker has ever counted a failure against itself in a workspace."""
        return workspace_id in self._failed_workspaces

    def add_failure(self, failure: Failure, *, has_limit: bool) -> tuple[Withdrawal, bool]:
        """Count a failure against this worker. `has_limit` means that the run has a deadline or a parent.

        Returns the sessions that its peers take over, and whether one of them has succeeded with the same dependency.
        """
        self._failed_workspaces.add(failure.circuit.workspace_id)
        self._store.record_failure(failure)
        for breaker, seen in self._review():
            if breaker.circuit.id == failure.circuit.id:
                restraint = self._choose_restraint(breaker, seen, is_urgent=has_limit or seen.has_limited_run)
                is_outdone = breaker.outdone is not None and failure.dependency in breaker.outdone.dependencies
                return self._choose_withdrawal(breaker, restraint), restraint is not None and is_outdone
        return Withdrawal.NONE, False

    def add_outside_failure(self, failure: Failure) -> bool:
        """Count a failure against an outside system, and return whether its run goes back to the queue."""
        is_returned = self._store.record_failure(failure)
        self._review()
        return is_returned

    def close_all(self) -> None:
        """Close this worker's breakers, because an operator has repaired the worker."""
        for breaker, _ in self._store.read_worker_breakers(self._worker_id) if self._has_open_breaker else ():
            with suppress(NotFound):
                if breaker.circuit.worker_id:
                    self._store.close_breaker(breaker.circuit.id, None, by=f"worker:{self._worker_id}")
        self()

    def __call__(self) -> None:
        """Follow the open breakers' trials and the peers' free slots."""
        if self._has_open_breaker:
            self._review()

    def _review(self) -> list[tuple[Breaker, Comparison]]:
        with self._lock:
            found = self._store.read_worker_breakers(self._worker_id)
            self._has_open_breaker = self._has_open_breaker or bool(found)
            claims = tuple(
                each for breaker, seen in _pick_one_per_lane(found) for each in self._list_avoided_runs(breaker, seen)
            )
            names = sorted({f"{each.lane.profile} in workspace {each.workspace_id}" for each in claims})
            if len(claims) != len(self._avoided.claims):
                log.warning("work that this worker leaves to its peers: %s", ", ".join(names) or "none")
            if claims != self._avoided.claims:
                self._avoided.claims = claims
                self._on_change()
            self._has_open_breaker = bool(found)
            return found

    def _list_avoided_runs(self, breaker: Breaker, seen: Comparison) -> list[AvoidedRuns]:
        restraint = self._choose_restraint(breaker, seen, is_urgent=seen.has_limited_run or seen.has_lone_run)
        if restraint is None:
            return []
        assert breaker.host is not None
        lanes = [breaker.host.lane]
        if seen.has_waiting_run:  # This worker may have taken the wake token that a peer waits for.
            self._broker.wake(lanes)
        if self._place is not None and self._choose_withdrawal(breaker, restraint) is Withdrawal.ALL:
            lanes.append(lanes[0].with_host(self._place))
        return [AvoidedRuns(lane, breaker.circuit.workspace_id, restraint.trial, seen.others) for lane in lanes]

    def _choose_restraint(self, breaker: Breaker, seen: Comparison, *, is_urgent: bool) -> Restraint | None:
        workers = self._broker.list_workers() if is_urgent else self._broker.list_recent_workers()
        return choose_restraint(breaker, seen, workers, is_urgent=is_urgent)

    def _choose_withdrawal(self, breaker: Breaker, restraint: Restraint | None) -> Withdrawal:
        peers = restraint.peers if restraint else ()
        assert breaker.host is not None
        return choose_withdrawal(breaker.host.lane, self._worker_id, self._place, peers)


def _pick_one_per_lane(found: list[tuple[Breaker, Comparison]]) -> list[tuple[Breaker, Comparison]]:
    """Return one breaker for each workspace and lane. The worker's own goes first, so that its trials can start."""
    own_last = sorted(found, key=lambda each: each[0].circuit.worker_id is not None)
    return list({(breaker.circuit.workspace_id, breaker.host): (breaker, seen) for breaker, seen in own_last}.values())
