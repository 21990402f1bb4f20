"""Test that concurrent store access causes no deadlocks, lost updates or broken invariants."""

import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from oah.adapters.sql.store import open_store
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId
from oah.core.model.runs.run import Outcome, RunStatus
from oah.ports.store.protocol import (
    OutputChunk,
    RecoveryAction,
    RecoveryWrite,
    RunFence,
    Settlement,
    StartClaim,
    StartedRun,
)
from tests.support.harnesses.store_driver import EPOCH, RawDatabase, StoreDriver, accepted, fence_of

SESSIONS = [SessionId(f"t{n}") for n in range(12)]


class RandomClient:
    """Client that performs random worker, API and recovery operations and records the results."""

    def __init__(self, store_driver: StoreDriver, number: int) -> None:
        self.store_driver = store_driver
        self.store = store_driver.store
        self.worker = WorkerId(f"w{number}.1")
        self.chance = random.Random(number)
        self.fences: dict[SessionId, RunFence] = {}
        self.submitted: list[RunId] = []
        self.completed: list[RunId] = []
        self.serial = 0

    def play(self, moves: int) -> None:
        """Perform `moves` random operations."""
        moves_there_are: list[Callable[[], None]] = [
            self.submit,
            self.submit,
            self.start,
            self.start,
            self.settle,
            self.settle,
            self.release,
            self.cancel,
            self.output,
            self.mark,
            self.recover,
            self.read,
        ]
        for _ in range(moves):
            self.chance.choice(moves_there_are)()

    def some(self) -> list[SessionId]:
        return self.chance.sample(SESSIONS, self.chance.randint(1, 5))  # Unsorted, to exercise lock ordering.

    def submit(self) -> None:
        batch = []
        for session in self.some():
            self.serial += 1
            batch.append(self.store_driver.new(session, f"{self.worker}-{self.serial:04}"))
        self.submitted += [accepted(answer).run.id for answer in self.store_driver.send(*batch)]

    def start(self) -> None:
        claims = []
        for session in self.some():
            if session not in self.fences:
                self.serial += 1
                claims.append(StartClaim(session, ClaimToken(f"{self.worker}-{self.serial}")))
        for reply in self.store.attempts.start(self.worker, EPOCH, claims):
            if isinstance(reply, StartedRun):
                self.fences[reply.run.session_id] = fence_of(reply)

    def settle(self) -> None:
        batch = [self.fences.pop(session) for session in self.chance.sample(sorted(self.fences), len(self.fences))]
        done = self.store.attempts.settle([Settlement(fence, Outcome(RunStatus.COMPLETED, "x")) for fence in batch])
        self.completed += [fence.run_id for fence, after in zip(batch, done, strict=True) if after.applied]

    def release(self) -> None:
        batch = [self.fences.pop(session) for session in sorted(self.fences)[:2]]
        self.store.attempts.release(batch)

    def cancel(self) -> None:
        if self.submitted:
            self.store.runs.cancel(self.chance.choice(self.submitted), None, by="player")

    def output(self) -> None:
        self.store.agent_steps.record([OutputChunk(fence, "out") for fence in self.fences.values()])

    def mark(self) -> None:
        table = [(session, fence.token) for session, fence in self.fences.items()]
        self.store.attempts.mark(self.worker, table, timeout=timedelta(seconds=30))

    def recover(self) -> None:
        owners = self.store.owners.get_owners(self.some())
        if self.chance.random() < 0.3:
            action = self.chance.choice([RecoveryAction.REQUEUE, RecoveryAction.FAIL])
            self.store.recovery.apply_recovery([RecoveryWrite(owner, action, "x", 3, "y", "z") for owner in owners])

    def read(self) -> None:
        self.store.queues.list_queued_sessions(EPOCH, after=None, limit=5)
        self.store.queues.pending_enqueue(EPOCH, older_than=timedelta(0), limit=5)
        self.store.submissions.mark_enqueued(self.submitted[-5:], EPOCH)


def test_sixteen_threads_at_once_keep_every_invariant(store_driver: StoreDriver) -> None:
    for session in SESSIONS:
        store_driver.session(session)
    other = open_store(store_driver.url)
    store_drivers = [store_driver, StoreDriver(other, store_driver.url)]
    players = [RandomClient(store_drivers[n % 2], n) for n in range(16)]
    with ThreadPoolExecutor(16) as pool:
        for future in [pool.submit(player.play, 25) for player in players]:
            future.result()
    other.close()
    store_driver.audit()
    for player in players:
        for run_id in player.submitted:
            store_driver.run(run_id)  # Every accepted run must exist.
    completed = [run_id for player in players for run_id in player.completed]
    assert completed, "the random clients must finish some runs"
    assert len(completed) == len(set(completed)), "an outcome was recorded twice"
    assert {store_driver.run(run_id).status for run_id in completed} == {RunStatus.COMPLETED}
    _starts_are_in_order(store_driver.behind)


def _starts_are_in_order(behind: RawDatabase) -> None:
    """Assert that first attempts start in queue order within each session."""
    rows = behind.query(
        "SELECT r.session_id, r.position, e.number FROM runs r JOIN run_events e ON e.run_id = r.id"
        " WHERE e.type = 'run.started' AND e.attempt = 1 ORDER BY r.session_id, r.position"
    )
    last: dict[str, int] = {}
    for session, _, number in rows:
        assert number > last.get(session, 0), f"{session} started a later run first"
        last[session] = number


def test_crossing_batches_do_not_deadlock(store_driver: StoreDriver) -> None:
    """Two stores repeatedly process the same sessions in opposite orders."""
    for session in SESSIONS:
        store_driver.session(session)
    other = open_store(store_driver.url)
    barrier = threading.Barrier(2)

    def rounds(store: object, worker_name: str, order: int) -> int:
        sessions, settled = SESSIONS[::order], 0
        for n in range(15):
            barrier.wait(30)
            StoreDriver(store, store_driver.url).send(
                *(store_driver.new(s, f"{worker_name}-{s}-{n}") for s in sessions)
            )  # type: ignore[arg-type]
            claims = [StartClaim(s, ClaimToken(f"{worker_name}-{s}-{n}")) for s in sessions]
            replies = store.attempts.start(WorkerId(worker_name), EPOCH, claims)  # type: ignore[attr-defined]
            fences = [fence_of(reply) for reply in replies if isinstance(reply, StartedRun)]
            settled += len(fences)
            store.attempts.mark(
                WorkerId(worker_name), [(f.session_id, f.token) for f in fences], timeout=timedelta(seconds=30)
            )  # type: ignore[attr-defined]
            store.attempts.settle([Settlement(fence, Outcome(RunStatus.COMPLETED)) for fence in fences])  # type: ignore[attr-defined]
        return settled

    with ThreadPoolExecutor(2) as pool:
        one = pool.submit(rounds, store_driver.store, "w1.1", 1)
        two = pool.submit(rounds, other, "w2.1", -1)
        assert one.result(60) + two.result(60) >= 15 * len(SESSIONS)
    other.close()
    store_driver.audit()
