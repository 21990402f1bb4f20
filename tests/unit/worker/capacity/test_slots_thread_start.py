"""Slots outlast a time in which no thread can start."""

import threading

from oah.worker.capacity.slots import Slots


def test_assignment_runs_after_failed_thread_starts(monkeypatch):
    refusals = [RuntimeError("can't start new thread")] * 2
    start = threading.Thread.start

    def start_or_refuse(thread):
        if refusals and thread.name.startswith("slot-"):
            raise refusals.pop()
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_or_refuse)
    executed = []
    slots = Slots(0, execute=executed.append, freed=lambda: None, crashed=executed.append)
    slots.start()
    slots.assign("run")
    assert slots.wait_idle(30)
    assert (executed, refusals) == (["run"], [])
