"""Play many workers from one thread, through the adapters that real workers use."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import timedelta

from benchmarks.world import BenchmarkEnv
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.ids import ClaimToken, SessionId, WorkerId
from oah.core.policy.dispatch import claim_order
from oah.ports.broker.protocol import ClaimRequest, HeldLease
from oah.ports.store.protocol import StartClaim, StartedRun

LANE = Lane("simulated", "exec")
LEASE = timedelta(seconds=30)
SLOTS = 3
_RENEWAL_SECONDS = 10
_LIVE_LEASE = timedelta(minutes=5)
"""One thread can need longer than `LEASE` to renew thousands of workers. That delay must not look like a loss."""


@dataclass
class _Worker:
    report: WorkerReport
    leases: list[HeldLease] = field(default_factory=list)


@dataclass(frozen=True)
class Loss:
    """The monotonic time at which the first worker vanished, and the sessions of all lost workers."""

    at: float
    sessions: list[SessionId]


class SimulatedFleet:
    """Workers that copy a real report, claim and start runs, and renew their leases in both stores."""

    def __init__(self, env: BenchmarkEnv, model: WorkerReport) -> None:
        self._env = env
        self._epoch = env.epoch()
        self._model = replace(model, pool=LANE.pool, slots=SLOTS, slots_max=SLOTS, address=None, pressure=())
        self._workers: list[_Worker] = []
        self._round = threading.Lock()

    def grow(self, size: int) -> None:
        """Add workers until there are `size`."""
        for number in range(len(self._workers), size):
            name = f"simulated-{number}"
            worker = _Worker(replace(self._model, id=WorkerId(f"{name}.{number:012x}"), name=name, host=name))
            self._renew(worker)
            self._workers.append(worker)

    def start_runs(self) -> None:
        """Fill the slots of every worker from the ready sessions."""
        order = claim_order.build_claim_order(claim_order.ClaimOrderView((LANE,), SLOTS), claim_order.ClaimOrderRules())
        for worker in self._workers:
            request = ClaimRequest(worker.report.id, ClaimToken(self._env.ids.nonce()), _LIVE_LEASE, 1, SLOTS, order)
            claimed = self._env.broker.claim(self._epoch, request).sessions
            claims = [StartClaim(each.session_id, each.token) for each in claimed]
            replies = self._env.store.attempts.start(worker.report.id, self._epoch, claims)
            if sum(isinstance(each, StartedRun) for each in replies) != SLOTS:
                raise RuntimeError(f"a simulated worker could not fill its slots: {replies}")
            worker.leases = [HeldLease(each.session_id, each.token) for each in claimed]
            worker.report = replace(worker.report, busy=SLOTS, weight=SLOTS)

    def lose(self, count: int) -> Loss:
        """Let workers vanish together, just after a renewal for `LEASE`."""
        lost, self._workers = self._workers[:count], self._workers[count:]
        with self._round:  # The current round still includes them.
            loss = Loss(time.monotonic(), [each.session_id for worker in lost for each in worker.leases])
            for worker in lost:
                self._renew(worker, LEASE)
        return loss

    @contextmanager
    def renewing(self) -> Iterator[None]:
        """Keep the workers alive within the block."""
        stopped = threading.Event()

        def renew_all() -> None:
            due_at = time.monotonic()
            while not stopped.wait(max(due_at - time.monotonic(), 0.1)):
                due_at = time.monotonic() + _RENEWAL_SECONDS
                with self._round:
                    for worker in tuple(self._workers):
                        self._renew(worker)

        thread = threading.Thread(target=renew_all)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()

    def _renew(self, worker: _Worker, lease: timedelta = _LIVE_LEASE) -> None:
        self._env.broker.heartbeat(worker.report, ttl=lease)
        if leases := worker.leases:
            self._env.broker.renew(self._epoch, worker.report.id, leases, lease=lease, counter=1, pending=[])
            marks = [(each.session_id, each.token) for each in leases]
            self._env.store.attempts.mark(worker.report.id, marks, timeout=LEASE)
