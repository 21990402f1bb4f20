"""Test when a run's steps and output are recorded, and that they keep their order across a database outage."""

import pytest

from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.errors import Unavailable
from oah.ports.store.protocol import OutputChunk
from oah.ports.store.runs.results import AgentStep
from oah.ports.telemetry import NullTelemetry
from oah.worker.dispatch import activity_recorder
from oah.worker.dispatch.activity_recorder import ActivityRecorder
from tests.support.mocks.worker_doubles import Scripted, fence

TEXT = OutputChunk(fence(), "text")
MODEL_START = AgentStep(fence(), StepReport("1", StepKind.MODEL))
TOOL_START = AgentStep(fence(), StepReport("2", StepKind.TOOL))
TOOL_END = AgentStep(fence(), StepReport("2", StepKind.TOOL, outcome=StepOutcome.COMPLETED))


@pytest.mark.parametrize(
    ("items", "is_awaited", "is_due"),
    [
        ([TEXT], False, False),
        ([TOOL_END, MODEL_START], False, False),
        ([TEXT, TOOL_START], False, True),
        ([TOOL_START, TEXT], False, True),
        ([TEXT], True, True),
    ],
)
def test_after_a_flush_only_a_tools_start_or_a_waiter_is_due_at_once(monkeypatch, items, is_awaited, is_due):
    monkeypatch.setattr(activity_recorder, "FLUSH_INTERVAL_SECONDS", 3600)
    recorder = ActivityRecorder(Scripted(record=[{}, {}]), NullTelemetry())
    recorder.queue(TEXT)
    assert recorder.seconds_until_due() == 0
    recorder.flush(list)
    for item in items:
        recorder.queue(item)
    if is_awaited:
        recorder.request_flush()
    assert (recorder.seconds_until_due() == 0) == is_due
    recorder.flush(list)
    assert recorder.seconds_until_due() is None


def test_steps_survive_a_database_outage_in_order():
    store = Scripted(record=[Unavailable("down"), {}])
    recorder = ActivityRecorder(store, NullTelemetry())
    steps = [AgentStep(fence(), StepReport(str(number), StepKind.TOOL)) for number in range(150)]
    for step in steps:
        recorder.queue(step)
    with pytest.raises(Unavailable):
        recorder.flush(list)
    recorder.flush(list)
    assert [step for _, (batch,), _ in store.calls[1:] for step in batch] == steps
