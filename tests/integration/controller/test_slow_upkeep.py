"""Deleting many blobs or directories can take longer than the leader's lease, and must not depose the leader."""

import threading
from contextlib import closing
from datetime import timedelta

from oah.bootstrap.controller import build_controller
from oah.bootstrap.jobs import create_job_queue
from oah.bootstrap.resources import open_adapters
from oah.runtime.group import ComponentGroup
from oah.runtime.leadership import Leadership
from oah.settings import Settings
from tests.support import eventually


def test_deletions_run_outside_the_leaders_hang_detection(sqlite_url, tmp_path, monkeypatch):
    tracked, track_pass = set(), Leadership.track_pass
    monkeypatch.setattr(
        Leadership, "track_pass", lambda self: tracked.add(threading.current_thread().name) or track_pass(self)
    )
    (tmp_path / "homes").mkdir()
    options = {"homes_dir": tmp_path / "homes", "retention": {"every_seconds": 0.05}}
    settings = Settings(database_url=sqlite_url, redis_url="memory://", data_dir=tmp_path / "data", **options)
    with closing(open_adapters(settings, {}, process="controller")) as resources:

        def count_passes(loop):
            return resources.telemetry.value("oah_loop_passes_total", loop=loop) or 0

        components = build_controller(resources, endpoint=None, jobs=create_job_queue(resources))
        group = ComponentGroup(components, clock=resources.clock)
        group.start()
        try:
            eventually(lambda: "leader" in tracked, description="the controller leads")
            before = {loop: count_passes(loop) for loop in ("prune", "tidy")}
            eventually(lambda: all(count_passes(loop) > count + 1 for loop, count in before.items()))
        finally:
            group.stop(timedelta(seconds=30))
    assert not tracked & {"prune", "tidy"}
