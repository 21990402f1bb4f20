"""A worker cannot be built with a callback missing."""

from dataclasses import MISSING, fields

import pytest

from oah.worker.context import WorkerContext
from oah.worker.subsystems.shared import Signals
from tests.support.source import PACKAGE, python


def test_no_callback_has_a_default():
    callbacks = [each for each in fields(WorkerContext) if "Callable" in str(each.type)]
    assert callbacks
    assert [each.name for each in callbacks if (each.default, each.default_factory) != (MISSING, MISSING)] == []


def test_only_the_assembly_and_the_lifecycle_take_the_whole_context():
    worker = PACKAGE / "worker"
    users = {str(each.relative_to(worker)) for each in python(worker) if "import WorkerContext" in each.read_text()}
    assert {each for each in users if not each.startswith("subsystems/")} == {"worker.py", "startup.py", "heartbeat.py"}


def test_signal_without_a_receiver_is_an_error():
    signals = Signals()
    for each in fields(signals)[1:]:
        getattr(signals, each.name).connect(print)
    with pytest.raises(RuntimeError, match=r"no receiver: work_ready$"):
        signals.require_receivers()
