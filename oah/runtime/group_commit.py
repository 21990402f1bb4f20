"""Group commit for concurrent callers, using a leader/follower scheme without timers.

The first caller becomes the leader and commits the pending items. Callers that arrive meanwhile wait, and the first of
them leads the next batch. A lone caller is never delayed, and no caller commits more than one batch.
"""

import threading
from collections import deque
from collections.abc import Callable, Sequence

from oah.errors import Broken


class _PendingCall[ItemT, ResultT]:
    """One caller's items and their results or error."""

    __slots__ = ("answers", "failure", "members", "turn")

    def __init__(self, members: Sequence[ItemT]) -> None:
        self.members = members
        self.turn = threading.Event()
        self.answers: list[ResultT] | None = None
        self.failure: BaseException | None = None

    @property
    def done(self) -> bool:
        return self.answers is not None or self.failure is not None


class GroupCommit[ItemT, ResultT]:
    """Thread-safe batcher that combines concurrent calls into one transaction.

    `commit` must return one result per item, in order. Batches are limited in size, but one caller's items are never
    split and may exceed the limit.
    """

    def __init__(self, commit: Callable[[Sequence[ItemT]], list[ResultT]], *, max_batch: int = 256) -> None:
        self._commit = commit
        self._max_batch_size = max_batch
        self._lock = threading.Lock()
        self._waiting: deque[_PendingCall[ItemT, ResultT]] = deque()
        self._has_leader = False

    @property
    def waiting(self) -> int:
        """Number of callers whose batch has not started."""
        return len(self._waiting)

    @property
    def busy(self) -> bool:
        """Whether a commit is in progress."""
        return self._has_leader

    def __call__(self, members: Sequence[ItemT]) -> list[ResultT]:
        """Commit the items and return their results in order.

        An error from `commit` is raised in every caller of the batch. None of its items is then known to be committed.
        """
        if not members:
            return []
        call: _PendingCall[ItemT, ResultT] = _PendingCall(members)
        with self._lock:
            self._waiting.append(call)
            is_leader = not self._has_leader
            self._has_leader = True
        if not is_leader:
            call.turn.wait()
        if not call.done:
            self._lead_batch()
        if call.failure is not None:
            raise call.failure
        if call.answers is None:
            raise Broken("the batch produced no result for its own caller")
        return call.answers

    def _lead_batch(self) -> None:
        """Commit one batch, starting with the caller's own items, then hand over to the next leader."""
        batch = self._take_batch()
        try:
            self._commit_batch(batch)
        except BaseException as error:  # noqa: BLE001 - raised again by every member
            for call in batch:
                call.failure = error
        finally:
            self._hand_over(batch)

    def _take_batch(self) -> list[_PendingCall[ItemT, ResultT]]:
        with self._lock:
            batch = [self._waiting.popleft()]
            size = len(batch[0].members)
            while self._waiting and size + len(self._waiting[0].members) <= self._max_batch_size:
                batch.append(self._waiting.popleft())
                size += len(batch[-1].members)
            return batch

    def _commit_batch(self, batch: Sequence[_PendingCall[ItemT, ResultT]]) -> None:
        answers = self._commit([*call.members for call in batch])
        start = 0
        for call in batch:
            call.answers = list(answers[start : start + len(call.members)])
            start += len(call.members)

    def _hand_over(self, batch: Sequence[_PendingCall[ItemT, ResultT]]) -> None:
        with self._lock:
            next_leader = self._waiting[0] if self._waiting else None
            self._has_leader = next_leader is not None
        if next_leader is not None:
            next_leader.turn.set()
        for call in batch:
            call.turn.set()
