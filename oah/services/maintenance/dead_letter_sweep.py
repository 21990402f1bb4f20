"""Turn unreadable Redis values into dead letters, and evict dead letters that exceed the limit.

The leader runs both tasks. Dead letters for quarantined runs are written by the quarantining transaction instead.
"""

import hashlib
from dataclasses import dataclass
from datetime import timedelta

from oah.ports.broker.protocol import Broker, PoisonValue
from oah.ports.store.maintenance.dead_letters import (
    NO_WORKSPACE,
    DeadLetterKind,
    DeadLetterStore,
    EvictedDeadLetter,
    NewDeadLetter,
)
from oah.ports.telemetry import Telemetry

SCAN_WINDOW = timedelta(minutes=5)
"""Window for incremental scans.

It allows for rows that commit after their timestamp. A new leader scans all rows first.
"""


@dataclass(slots=True)
class DeadLetterEvictor:
    """Keeps at most `keep` dead letters per workspace and kind.

    Each call evicts one batch, so lowering the limit does not delay urgent leader tasks. Scans cover all rows until one
    finds nothing to evict, because there may have been no leader for a while.
    """

    store: DeadLetterStore
    broker: Broker
    telemetry: Telemetry
    keep: int
    _scanned: bool = False

    def __call__(self) -> int:
        """Evict one batch and return its size. Raises `Unavailable`."""
        evicted = self._evict(None if not self._scanned else SCAN_WINDOW)
        self._scanned = self._scanned or not evicted
        for kind, count in self.store.count_dead_letters().items():
            self.telemetry.gauge("oah_dead_letters_now", count, kind=str(kind))
        return evicted

    def begin(self) -> None:
        """Request a full scan after gaining leadership."""
        self._scanned = False

    def clear(self) -> None:
        """Remove the gauge after losing leadership."""
        self.telemetry.remove_gauge("oah_dead_letters_now")

    def _evict(self, since: timedelta | None) -> int:
        evicted = self.store.evict_dead_letters(keep=self.keep, since=since)
        self._publish(evicted)
        return len(evicted)

    def _publish(self, evicted: list[EvictedDeadLetter]) -> None:
        hints = [(each.session_id, each.number) for each in evicted if each.session_id is not None and each.number]
        if hints:
            self.broker.publish_event_hints(hints)


@dataclass(frozen=True, slots=True)
class PoisonSweep:
    """Moves unreadable values from Redis to dead letters in SQL.

    Each value is written before it is removed. After a crash in between, the repeated write only increments the dead
    letter's count.
    """

    store: DeadLetterStore
    broker: Broker

    def __call__(self) -> int:
        """Move the values and return how many were removed from Redis. Raises `Unavailable`."""
        found = self.broker.list_poison_values()
        for value in filter(lambda each: each.data, found):
            self.store.add_dead_letter(build_poison_dead_letter(value))
        return self.broker.drop_poison_values(found)


def build_poison_dead_letter(value: PoisonValue) -> NewDeadLetter:
    """Build a dead letter whose ID is derived from the value's key and bytes."""
    digest = hashlib.sha256(value.key.encode() + b"\0" + value.data).hexdigest()[:32]
    return NewDeadLetter(
        id=f"dl_poison_{digest}",
        workspace_id=NO_WORKSPACE,
        kind=DeadLetterKind.POISON,
        subject=digest,
        code="unreadable",
        reason=f"the value under {value.key} could not be read",
        payload={
            "key": value.key,
            "form": "dump" if value.dumped else "string",
            "size_bytes": value.size,
            "complete": value.complete,
            "kept_under": None if value.complete else value.place,
        },
        payload_bytes=value.data,
    )
