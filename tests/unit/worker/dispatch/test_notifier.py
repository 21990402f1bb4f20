"""Test that gathering event hints loses none."""

from datetime import timedelta
from types import SimpleNamespace

import pytest

from oah.adapters.system.clock import SystemClock
from oah.worker.dispatch import notifier as module
from tests.support import eventually
from tests.support.harnesses.worker_components import build


@pytest.fixture
def rig():
    published, popped = [], []
    broker = SimpleNamespace(publish_event_hints=published.append, pop_run_hints=lambda _, ids: popped.extend(ids))
    notifier = build(
        module.Notifier, SimpleNamespace(broker=broker, clock=SystemClock(), epochs=SimpleNamespace(current=str))
    )
    notifier.start()
    yield notifier, published, popped
    notifier.stop(timedelta(0))
    notifier.join(timedelta(seconds=30))


def test_start_is_published_without_a_later_event(rig):
    notifier, published, popped = rig
    notifier.notify_started([("s", 2)])
    eventually(lambda: popped == ["s"])
    assert published == [[("s", 2)]]


def test_result_is_published_at_once_together_with_its_start(rig, monkeypatch):
    notifier, published, popped = rig
    monkeypatch.setattr(module, "GATHER_SECONDS", 3600)
    notifier.notify_started([("s", 2)])
    notifier.notify_events([("s", 3)])
    eventually(lambda: popped == ["s"])
    assert published == [[("s", 3)]]


def test_events_are_published_under_sustained_load(rig):
    notifier, published, _ = rig
    for number in range(1, 3 * module.BURST):
        notifier.notify_events([("s", number)])
        eventually(lambda number=number: len(published) == number)
    assert published == [[("s", number)] for number in range(1, 3 * module.BURST)]
