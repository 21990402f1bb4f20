"""Tests for resizable, weighted worker slots."""

import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from oah.worker.capacity.slots import Slots
from tests.support import eventually


@dataclass(eq=False)
class Work:
    """Fake assignment that runs until released."""

    weight: int = 1
    begun: threading.Event = field(default_factory=threading.Event)
    over: threading.Event = field(default_factory=threading.Event)


class SlotsHarness:
    """Slots whose assignments the test controls."""

    def __init__(self, count: int) -> None:
        self._others = set(threading.enumerate())
        self.all: list[Work] = []
        self.freed = 0
        self.crashes: list[BaseException] = []
        self.slots = Slots(
            count, execute=self._execute, freed=self._free, crashed=self.crashes.append, weigh=lambda work: work.weight
        )
        self.slots.start()

    def _execute(self, work: Any) -> None:
        work.begun.set()
        assert work.over.wait(60)

    def _free(self) -> None:
        self.freed += 1

    @property
    def threads(self) -> int:
        """Return the number of live slot threads."""
        return len(
            [each for each in threading.enumerate() if each.name.startswith("slot-") and each not in self._others]
        )

    def give(self, weight: int = 1) -> Work:
        """Assign work and wait for it to start."""
        work = Work(weight)
        self.all.append(work)
        self.slots.assign(work)  # type: ignore[arg-type]
        assert work.begun.wait(60)
        return work

    def end(self, *works: Work) -> None:
        """Release the assignments and wait for them to finish."""
        for work in works:
            work.over.set()
        eventually(lambda: not any(work in self.slots.working for work in works), within=5)


@pytest.fixture
def harness() -> Iterator[SlotsHarness]:
    made = SlotsHarness(2)
    yield made
    made.end(*made.all)
    made.slots.resize(0)
    eventually(lambda: made.threads == 0, within=5, description="no slot thread is left")
    assert made.crashes == []


def test_resize_adjusts_thread_count(harness: SlotsHarness) -> None:
    assert (harness.slots.size, harness.slots.idle, harness.threads) == (2, 2, 2)
    harness.slots.resize(5)
    works = [harness.give() for _ in range(5)]
    assert harness.slots.idle == 0
    harness.end(*works[1:])
    harness.slots.resize(2)
    eventually(lambda: harness.threads == 2, within=5)
    assert (harness.slots.size, harness.slots.idle, harness.slots.used) == (2, 1, 1)


def test_a_slot_that_is_in_use_closes_when_it_is_free(harness: SlotsHarness) -> None:
    works = [harness.give() for _ in range(2)]
    harness.slots.resize(1)
    assert (len(harness.slots.working), harness.slots.idle) == (2, 0)
    harness.end(works[0])
    eventually(lambda: harness.threads == 1, within=5)
    assert harness.slots.idle == 0
    harness.end(works[1])
    assert harness.slots.idle == 1
    eventually(lambda: harness.freed == 2, description="both slots are reported as free")


def test_assignment_runs_even_if_slot_closed_after_claim(harness: SlotsHarness) -> None:
    harness.slots.resize(1)
    works = [harness.give() for _ in range(3)]
    assert (harness.slots.used, harness.slots.idle) == (3, 0)
    harness.end(*works)
    eventually(lambda: harness.threads == 1, within=5)


def test_an_agent_takes_as_many_slots_as_it_weighs(harness: SlotsHarness) -> None:
    harness.slots.resize(8)
    heavy, light = harness.give(6), harness.give()
    assert (harness.slots.used, harness.slots.idle, len(harness.slots.working)) == (7, 1, 2)
    over = harness.give(6)
    assert (harness.slots.used, harness.slots.idle) == (13, 0)
    harness.end(heavy, over)
    assert (harness.slots.used, harness.slots.idle) == (1, 7)
    harness.end(light)


def test_peak_resets_on_read(harness: SlotsHarness) -> None:
    harness.slots.resize(8)
    harness.end(harness.give(3), harness.give(2))
    assert harness.slots.peak() == 5
    assert harness.slots.peak() == 0
    work = harness.give()
    assert (harness.slots.peak(), harness.slots.peak()) == (1, 1)
    harness.end(work)
