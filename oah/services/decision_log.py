"""Keep a leader's recent decisions and their reasons in memory for operators to inspect."""

from collections import deque
from dataclasses import dataclass
from datetime import datetime

from oah.ports.clock import Clock


@dataclass(frozen=True, slots=True)
class Decision:
    """An action taken by the leader. `subject` identifies the affected session, run or epoch."""

    at: datetime
    kind: str
    subject: str
    outcome: str
    reason: str
    run_id: str | None = None
    worker_id: str | None = None


class DecisionLog:
    """Ring buffer of the last `keep` decisions. Safe to read from another thread."""

    def __init__(self, clock: Clock, *, keep: int = 500) -> None:
        self._clock = clock
        self._ring: deque[Decision] = deque(maxlen=keep)

    def record(
        self,
        kind: str,
        subject: str,
        outcome: str,
        reason: str,
        *,
        run_id: str | None = None,
        worker_id: str | None = None,
    ) -> None:
        """Append a decision, dropping the oldest if the buffer is full."""
        self._ring.append(Decision(self._clock.now(), kind, subject, outcome, reason, run_id, worker_id))

    def recent(self, *, limit: int = 100) -> list[Decision]:
        """Return up to `limit` decisions, newest first."""
        return list(self._ring.copy())[::-1][:limit]
