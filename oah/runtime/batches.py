"""Group commit of independent callers, by leader and followers, without timers.

The first caller leads: it commits what is there. Who comes meanwhile waits; when the commit is done the first of those
leads the next batch. A lone caller never waits for others, and nobody commits more than one batch for the rest.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

from oah.errors import Broken

ItemT = TypeVar("ItemT")
ResultT = TypeVar("ResultT")


class _PendingCall(Generic[ItemT, ResultT]):
    """One caller's members and what became of them."""

    __slots__ = ("answers", "failure", "members", "turn")

    def __init__(self, members: Sequence[ItemT]) -> None:
        self.members = members
        self.turn = threading.Event()
        self.answers: list[ResultT] | None = None
        self.failure: BaseException | None = None

    @property
    def done(self) -> bool:
        return self.answers is not None or self.failure is not None


class GroupCommit(Generic[ItemT, ResultT]):
    """Shared by all threads. ``commit`` answers per member, in order; ``most``: members of one transaction (a single
    caller may bring more)."""

    def __init__(self, commit: Callable[[Sequence[ItemT]], list[ResultT]], *, most: int = 256) -> None:
        self._commit = commit
        self._max_batch_size = most
        self._lock = threading.Lock()
        self._waiting: deque[_PendingCall[ItemT, ResultT]] = deque()
        self._has_leader = False

    @property
    def waiting(self) -> int:
        """Callers whose batch has not begun."""
        return len(self._waiting)

    @property
    def busy(self) -> bool:
        """Whether somebody commits now."""
        return self._has_leader

    def __call__(self, members: Sequence[ItemT]) -> list[ResultT]:
        """Answers in the order given, after COMMIT. Raises what ``commit`` raises: nothing is known to be done."""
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
            raise Broken("a caller was left out of its own batch")
        return call.answers

    def _lead_batch(self) -> None:
        """Commit one batch, whose first member is the caller's own, and hand the lead on."""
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
        answers = self._commit([member for call in batch for member in call.members])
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
