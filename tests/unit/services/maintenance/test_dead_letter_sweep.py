"""Tests for the leader's eviction of excess dead letters."""

from datetime import timedelta
from typing import Any

from oah.core.model.ids import SessionId, WorkspaceId
from oah.ports.store.maintenance.dead_letters import DeadLetterKind, EvictedDeadLetter
from oah.ports.telemetry import NullTelemetry
from oah.services.maintenance.dead_letter_sweep import SCAN_WINDOW, DeadLetterEvictor


class Store:
    """Fake store that returns scripted evictions."""

    def __init__(self, *answers: list[EvictedDeadLetter]) -> None:
        self.answers = list(answers)
        self.calls: list[tuple[int, timedelta | None]] = []

    def evict_dead_letters(self, *, keep: int, since: timedelta | None) -> list[EvictedDeadLetter]:
        self.calls.append((keep, since))
        return self.answers.pop(0) if self.answers else []

    def count_dead_letters(self) -> dict[DeadLetterKind, int]:
        return {DeadLetterKind.RUN: 3, DeadLetterKind.POISON: 0}


class Broker:
    def __init__(self) -> None:
        self.published: list[tuple[str, int]] = []

    def publish_event_hints(self, hints: Any) -> None:
        self.published += hints


class Telemetry(NullTelemetry):
    def __init__(self) -> None:
        self.levels: dict[str, float] = {}

    def gauge(self, name: str, value: float, **labels: str) -> None:
        self.levels[labels["kind"]] = value

    def remove_gauge(self, name: str, **labels: str) -> None:
        self.levels.clear()


def make_evicted(number: int, session: str | None = "s1") -> EvictedDeadLetter:
    return EvictedDeadLetter(f"d{number}", WorkspaceId("w"), DeadLetterKind.RUN, session and SessionId(session), number)


def test_eviction_scans_fully_once_per_leadership_term() -> None:
    store, broker, telemetry = Store([make_evicted(1), make_evicted(0, None)], [make_evicted(2)]), Broker(), Telemetry()
    evict = DeadLetterEvictor(store, broker, telemetry, 500)  # type: ignore[arg-type]
    assert [evict(), evict(), evict()] == [2, 1, 0]
    assert store.calls == [(500, None)] * 3
    assert broker.published == [("s1", 1), ("s1", 2)]
    assert evict() == 0
    assert store.calls[-1] == (500, SCAN_WINDOW)
    evict.begin()
    evict()
    assert store.calls[-1] == (500, None)
    assert telemetry.levels == {"run": 3, "poison": 0}
    evict.clear()
    assert telemetry.levels == {}
