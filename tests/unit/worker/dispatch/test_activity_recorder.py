"""Test that a run's steps are recorded in order across a database outage."""

import pytest

from oah.core.model.runs.step import StepKind, StepReport
from oah.errors import Unavailable
from oah.ports.store.runs.results import AgentStep
from oah.ports.telemetry import NullTelemetry
from oah.worker.dispatch.activity_recorder import ActivityRecorder
from tests.support.mocks.worker_doubles import Scripted, fence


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
