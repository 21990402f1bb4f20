"""Slow work must neither depose the leader nor keep it from recovering runs."""

import threading
from contextlib import closing, contextmanager
from datetime import timedelta

from oah.bootstrap.controller import build_controller
from oah.bootstrap.maintenance.jobs import create_job_queue
from oah.bootstrap.resources import open_adapters
from oah.runtime.group import ComponentGroup
from oah.runtime.leadership import Leadership
from oah.services.recovery.clock_monitor import ClockMonitor
from oah.settings import Settings
from tests.support import eventually


@contextmanager
def running_controller(database_url, directory):
    """Yield the controller's telemetry."""
    (directory / "homes").mkdir()
    options = {"homes_dir": directory / "homes", "retention": {"every_seconds": 0.05}}
    settings = Settings(database_url=database_url, redis_url="memory://", data_dir=directory / "data", **options)
    with closing(open_adapters(settings, {}, process="controller")) as resources:
        components = build_controller(resources, endpoint=None, jobs=create_job_queue(resources))
        group = ComponentGroup(components, clock=resources.clock)
        group.start()
        try:
            yield resources.telemetry
        finally:
            group.stop(timedelta(seconds=30))


def record_threads(monkeypatch, owner, name):
    """Return the names of the threads that call a method."""
    threads, method = set(), getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda self: threads.add(threading.current_thread().name) or method(self))
    return threads


def test_deletions_run_outside_the_leaders_hang_detection(sqlite_url, tmp_path, monkeypatch):
    tracked = record_threads(monkeypatch, Leadership, "track_pass")
    with running_controller(sqlite_url, tmp_path) as telemetry:

        def count_passes(loop):
            return telemetry.value("oah_loop_passes_total", loop=loop) or 0

        eventually(lambda: "leader" in tracked, description="the controller leads")
        before = {loop: count_passes(loop) for loop in ("prune", "tidy")}
        eventually(lambda: all(count_passes(loop) > count + 1 for loop, count in before.items()))
    assert not tracked & {"prune", "tidy"}


def test_database_is_pinged_outside_the_leaders_pass(sqlite_url, tmp_path, monkeypatch):
    pinging = record_threads(monkeypatch, ClockMonitor, "ping_database")
    with running_controller(sqlite_url, tmp_path):
        eventually(lambda: pinging, description="a ping")
    assert pinging == {"ping"}
