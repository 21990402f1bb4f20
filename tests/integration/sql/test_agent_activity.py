"""Test how a worker's settler writes the output and steps of its agents to a real store."""

from contextlib import closing
from datetime import timedelta

import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.ports.store.protocol import OutputChunk
from oah.worker.dispatch.settler import Settler
from oah.worker.state.lease_table import LeaseTable
from tests.support.harnesses.store_driver import StoreDriver, fence_of
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, context


def build_settler(store):
    leases = LeaseTable(lease=timedelta(seconds=30), margin=timedelta(seconds=5))
    return build(Settler, context(store, Scripted()), leases, None, wake=lambda: None)


def start_run(driver, name):
    driver.submit(driver.session(name), name)
    return fence_of(driver.start(name))


def list_new_events(store, session):
    return [each.data.get("text", each.type) for each in store.events.list_events(session, after=2, limit=10)]


def test_text_and_steps_of_one_batch_keep_their_order(sqlite_url):
    with closing(open_store(sqlite_url)) as store:
        fence = start_run(StoreDriver(store, sqlite_url), "s")
        settler = build_settler(store)
        settler.queue_output(OutputChunk(fence, "I will test."))
        settler.queue_steps(fence, [StepReport("1", StepKind.TOOL, "Bash", end) for end in (None, StepOutcome.FAILED)])
        settler.queue_output(OutputChunk(fence, "It failed."))
        settler.step()
        assert list_new_events(store, "s") == ["I will test.", "run.step_started", "run.step_finished", "It failed."]


@pytest.fixture
def encoded(request, postgres_server, monkeypatch):
    """Return a driver for a database that does not use UTF-8, which earlier releases accepted."""
    monkeypatch.setattr("oah.adapters.sql.migrate._require_utf8", lambda _: None)
    name = f"activity_{request.param}"
    with postgres_server.connect("postgres") as connection:
        connection.execute(f"CREATE DATABASE {name} ENCODING '{request.param}' LOCALE 'C' TEMPLATE template0")
    with closing(open_store(postgres_server.url(name))) as store:
        store.migrate()
        yield StoreDriver(store, postgres_server.url(name))


@pytest.mark.parametrize(
    ("encoded", "kept"), [("latin1", []), ("sql_ascii", ["✓", "run.step_started"])], indirect=["encoded"]
)
def test_only_a_value_that_the_database_cannot_encode_is_lost(encoded, kept):
    settler = build_settler(encoded.store)
    for session, text in (("symbol", "✓"), ("accent", "é")):
        fence = start_run(encoded, session)
        settler.queue_output(OutputChunk(fence, text))
        settler.queue_steps(fence, [StepReport("1", StepKind.TOOL, text)])
        settler.queue_output(OutputChunk(fence, "done"))
    settler.step()
    assert list_new_events(encoded.store, "accent") == ["é", "run.step_started", "done"]
    assert list_new_events(encoded.store, "symbol") == [*kept, "done"]
