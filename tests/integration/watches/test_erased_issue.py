"""An erasure leaves an issue's text neither in the watch's record nor in the database's own copies of deleted rows."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from itertools import chain, repeat
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.bootstrap.features import list_maintenance
from oah.ports.telemetry import NullTelemetry
from oah.services.maintenance.erasure import Eraser
from tests.support.checks import markers
from tests.support.harnesses.store_driver import RawDatabase
from tests.support.harnesses.watch_world import start_issue

SECRET = "hunter2marker"


def find_secret(url):
    if url.startswith("sqlite"):
        copies = markers.read_files(Path(url.removeprefix("sqlite:///")).parent)
    else:
        copies = markers.read_statistics(url)
    return markers.find_marker(markers.read_tables(url) | copies, SECRET)


def erase(store, session_ids, clock):
    ports = {
        "broker": Mock(),
        "clock": clock,
        "ids": SystemIds(),
        "telemetry": NullTelemetry(),
    }
    plan = store.erasures.plan_erasure("default", session_ids)
    return Eraser(store=store, features=list_maintenance(store), blobs=store.blobs, **ports).start(
        plan, None, cancel=True, by="test"
    )


@pytest.mark.parametrize("neighbours", [0, 2])
def test_erasure_removes_the_text_from_every_copy(world, repo, store, store_url, neighbours):
    """ANALYZE keeps the statistics of a table that has become empty."""
    started = [start_issue(world, repo, body=text) for text in (SECRET, f"{SECRET}!", *["Harmless."] * neighbours)]
    if store_url.startswith("sqlite"):  # An earlier release has left a row in a free page.
        with RawDatabase(store_url).connect() as query:
            query("PRAGMA secure_delete=OFF")
            query("CREATE TABLE earlier AS SELECT ?", SECRET * 2000)
            query("DROP TABLE earlier")
    else:
        RawDatabase(store_url).query("ANALYZE")
    found = find_secret(store_url)
    assert "watch_threads" in found and {"watch_threads.state", "oah.db-wal", "oah.db"} & set(found)
    for issue, _ in started[:2]:
        issue.body = "Removed."

    erasure = erase(store, [session.id for _, session in started[:2]], SystemClock())
    assert (erasure.finished_at is not None, erasure.warning, find_secret(store_url)) == (True, None, [])
    world.poll(2)
    assert (find_secret(store_url), len(world.sessions()), world.errors()) == ([], neighbours, [])


@pytest.mark.parametrize("store_url", ["sqlite"], indirect=True)
@pytest.mark.parametrize(("minutes", "has_finished"), [(0, False), (6, True)])
def test_open_transaction_delays_the_end_and_then_gets_a_warning(world, repo, store, store_url, minutes, has_finished):
    _, session = start_issue(world, repo)
    later = datetime.now(UTC) + timedelta(minutes=minutes)
    clock = SimpleNamespace(now=lambda: later, monotonic=chain([0], repeat(4.99)).__next__)
    with closing(sqlite3.connect(store_url.removeprefix("sqlite:///"), isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM erasures").fetchall()
        erasure = erase(store, [session.id], clock)
    assert (erasure.finished_at is not None, "open transaction" in (erasure.warning or "")) == (has_finished,) * 2
