"""A worker cannot be built with a callback missing."""

from dataclasses import MISSING, fields

from oah.worker.context import WorkerContext


def test_no_callback_has_a_default():
    callbacks = [each for each in fields(WorkerContext) if "Callable" in each.type]
    assert callbacks
    assert [each.name for each in callbacks if (each.default, each.default_factory) != (MISSING, MISSING)] == []
