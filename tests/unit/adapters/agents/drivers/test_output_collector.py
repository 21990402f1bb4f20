"""Progress text is published at once, unless other text has just been published."""

from types import SimpleNamespace

import pytest

from oah.adapters.agents.drivers import output_collector
from oah.adapters.agents.drivers.output_collector import PROGRESS_SECONDS, OutputCollector
from oah.adapters.blobs.directory import DirectoryBlobs
from tests.support.clock import ManualClock


@pytest.fixture
def turn(tmp_path, monkeypatch):
    clock, published = ManualClock(), []
    monkeypatch.setattr(output_collector, "time", clock)
    collector = OutputCollector(published.append, DirectoryBlobs(tmp_path), "output", on_text=lambda _: None)
    return SimpleNamespace(clock=clock, published=published, collector=collector)


def test_text_after_a_tool_call_does_not_wait(turn):
    turn.collector.publish_progress()  # A step does this, so that earlier text comes before it.
    turn.collector.append_progress("Done.\n")
    assert turn.published == ["Done.\n"]


def test_wait_for_the_program_ends_when_queued_text_is_due(turn):
    turn.collector.append_progress("One.\n")
    assert turn.collector.limit_wait(1) == 1
    turn.collector.append_progress("Two.\n")
    assert turn.collector.limit_wait(1) == pytest.approx(PROGRESS_SECONDS)
    turn.clock.seconds += 1
    turn.collector.tick()
    assert (turn.published, turn.collector.limit_wait(1)) == (["One.\n", "Two.\n"], 1)
