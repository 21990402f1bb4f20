"""Decide how many unacknowledged messages a queue group member may hold.

A pushed message cannot be taken back, so a member that holds too many keeps work from the others. One that holds too
few runs its concurrent handlers one after another. Only the acknowledgements show which kind of member it is:

| The member | Its window |
|---|---|
| Handles one message at a time | About two seconds of its work |
| Finishes several messages in the time that one takes | A multiple of that number |
| Finishes messages out of order, or reports progress on a later one | The maximum |
| Has been silent for longer than its group's handlers take | Twice what it holds, if it answers a ping |

All times are in monotonic seconds.
"""

from bisect import bisect_left
from collections import deque
from dataclasses import dataclass

MIN_WINDOW = 2
FIRST_WINDOW = 16
MAX_WINDOW = 1024
MIN_PATIENCE_SECONDS = 2.0
MAX_TRACKED = 20_000
"""Maximum messages remembered for one member. The store still knows the older ones."""
_CONCURRENCY_GAIN = 16
_WAITED_FACTOR = 1.5
"""A message that took this many times as long as the fastest one has waited for another."""


@dataclass(slots=True)
class Pace:
    """What a group's acknowledgements have shown about its handlers. A new member starts with `window`."""

    window: int = FIRST_WINDOW
    slowest: float = 0.0
    acknowledged_at: float = float("-inf")

    @property
    def patience(self) -> float:
        """The seconds of silence after which a full window grows."""
        return max(MIN_PATIENCE_SECONDS, 2 * self.slowest)


@dataclass(slots=True)
class Unacknowledged:
    """An unacknowledged message. Its deadline counts from `active_at`."""

    lease_id: str
    delivered_at: float
    active_at: float


class MemberWindow:
    """The messages that one member holds, by number.

    Attributes:
        waiting: The deliveries, oldest first. A sequential handler has started only the first message.
    """

    def __init__(self, pace: Pace) -> None:
        self.waiting: dict[int, Unacknowledged] = {}
        self._overtaken: dict[int, Unacknowledged] = {}
        """Messages that were delivered before an acknowledged one. Their handlers have failed, or run concurrently."""
        self._pace = pace
        self._size = pace.window
        self._opened = 0
        """The size to which silence has opened the window, until the next acknowledgement."""
        self._suspect: int | None = None
        self._is_concurrent = False
        self._fastest = float("inf")
        self._answers: deque[float] = deque(maxlen=MAX_WINDOW // 2)
        self._quiet_since = 0.0

    @property
    def room(self) -> int:
        """How many more messages the member may take."""
        size = 0 if self._suspect in self.waiting else self._size
        return max(0, max(size, self._opened) - len(self.waiting))

    @property
    def is_half_empty(self) -> bool:
        """Whether there is room for a batch that is worth a transaction."""
        return self.room >= len(self.waiting)

    @property
    def is_opened(self) -> bool:
        """Whether the member may be one that never acknowledges."""
        return self._opened > 0

    def find_batch_room(self, now: float) -> int:
        """Return the room, unless the member is so fast that a larger batch is about to fit."""
        return self.room if 2 * self.room >= self._count_answers(since=now - 1) else 0

    def has_received(self, seq: int, lease_id: str | None = None) -> bool:
        """Return whether the member has received a message, under this lease or any, and not acknowledged it."""
        held = self.waiting.get(seq) or self._overtaken.get(seq)
        return held is not None and lease_id in (None, held.lease_id)

    def add(self, seq: int, now: float, *, lease_id: str = "", is_suspect: bool = False) -> None:
        """Record a delivery. No message follows a suspect, so that another crash is charged to the right one."""
        self._overtaken.pop(seq, None)
        self.waiting.pop(seq, None)
        if not self.waiting:
            self._quiet_since = now
        self.waiting[seq] = Unacknowledged(lease_id, delivered_at=now, active_at=now)
        self._suspect = seq if is_suspect else None
        _trim(self.waiting)

    def acknowledge(self, seq: int, now: float) -> None:
        """Record that the member has finished or returned a message, and adjust the window."""
        if seq in self._overtaken:
            self._is_concurrent = True
            delivered_at = self._overtaken.pop(seq).delivered_at
        elif seq in self.waiting:
            while (first := next(iter(self.waiting))) != seq:
                self._overtaken[first] = self.waiting.pop(first)
                self._overtaken[first].active_at = now
            _trim(self._overtaken)
            delivered_at = self._take_first(now)[1].delivered_at
        else:
            return
        pace = self._pace
        started_at = max(delivered_at, self._answers[-1]) if self._answers else delivered_at
        pace.slowest = max(now - started_at, pace.slowest * 0.9)
        pace.acknowledged_at = self._quiet_since = now
        self._answers.append(now)
        self._opened = 0
        self._size = pace.window = self._choose_size(now - delivered_at, now)

    def report_progress(self, seq: int, now: float) -> None:
        """Restart a message's deadline. The report also shows that the member acknowledges its messages."""
        held = self.waiting.get(seq) or self._overtaken.get(seq)
        if held is None:
            return
        if seq != next(iter(self.waiting), None):
            self._is_concurrent = True
            self._size = MAX_WINDOW
        self._pace.slowest = max(self._pace.slowest, now - held.active_at)
        held.active_at = self._pace.acknowledged_at = self._quiet_since = now

    def take_overdue(self, now: float, deadline: float) -> dict[int, Unacknowledged]:
        """Remove the started messages that have been inactive for `deadline` seconds, and return them."""
        late = [seq for seq, held in self._overtaken.items() if now - held.active_at >= deadline]
        overdue = {seq: self._overtaken.pop(seq) for seq in late}
        if self.waiting and now - next(iter(self.waiting.values())).active_at >= deadline:
            overdue.update([self._take_first(now)])
        return overdue

    def is_stalled(self, now: float) -> bool:
        """Return whether the window has been full for longer than the group's handlers take."""
        return not self.room and now - self._quiet_since >= self._pace.patience

    def open(self, now: float) -> None:
        """Widen a stalled window. It grows by only one message while other members acknowledge theirs."""
        others_work = now - self._pace.acknowledged_at < self._pace.patience
        self._opened = len(self.waiting) + (1 if others_work else max(len(self.waiting), MIN_WINDOW))
        self._quiet_since = now

    def release(self) -> list[int]:
        """Forget all messages, and return the waiting ones in order."""
        waiting = list(self.waiting)
        self.waiting.clear()
        self._overtaken.clear()
        self._opened = 0
        return waiting

    def _take_first(self, now: float) -> tuple[int, Unacknowledged]:
        """Remove the first waiting message. A sequential handler starts the next one only now."""
        seq = next(iter(self.waiting))
        held = self.waiting.pop(seq)
        if self.waiting:
            next(iter(self.waiting.values())).active_at = now
        return seq, held

    def _choose_size(self, seconds: float, now: float) -> int:
        """Return the window after a message that was acknowledged `seconds` after its delivery."""
        if self._is_concurrent:
            return MAX_WINDOW
        self._fastest = min(self._fastest, seconds)
        overlapping = self._count_answers(since=now - self._fastest / 2) - 1
        size = max(MIN_WINDOW, 2 * self._count_answers(since=now - 1), _CONCURRENCY_GAIN * overlapping)
        has_waited = seconds > _WAITED_FACTOR * self._fastest
        return min(MAX_WINDOW, size if has_waited else max(size, self._size))

    def _count_answers(self, *, since: float) -> int:
        return len(self._answers) - bisect_left(self._answers, since)


def _trim(messages: dict[int, Unacknowledged]) -> None:
    while len(messages) > MAX_TRACKED:
        del messages[next(iter(messages))]
