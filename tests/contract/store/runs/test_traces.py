"""Test the traces and status counts that are derived from stored runs."""

import sys
from collections.abc import Sequence
from contextlib import closing

import pytest

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.sql.store import open_store
from oah.bootstrap.tracing import build_trace_exporter
from oah.core.model.runs.run import RunStatus
from oah.core.model.runs.trace import Span
from oah.errors import InvalidRequest, Unavailable
from oah.ports.store.protocol import RecoveryAction
from oah.services.monitoring.traces import TraceExporter
from oah.settings.tracing import TracingSettings
from tests.support.harnesses.store_driver import StoreDriver

TRACE, PARENT = "ab" * 16, "cd" * 8


class Collector:
    """An exporter with an in-memory sink, whose clock is set ten seconds after the runs so far."""

    def __init__(self, store_driver: StoreDriver, **options) -> None:
        self.spans: list[Span] = []
        self.available = True
        self.now = store_driver.store.now() + 10
        self.export = TraceExporter(store_driver.store.run_history, self, lambda: self.now, **options)

    def send(self, spans: Sequence[Span]) -> None:
        if not self.available:
            raise Unavailable("down")
        self.spans += spans

    def run_ids(self) -> list[str]:
        return sorted(span.attributes["oah.run.id"] for span in self.spans if "oah.run.id" in span.attributes)


def cancelled_run(store_driver: StoreDriver, **metadata: object) -> str:
    run = store_driver.submit(metadata=metadata)
    store_driver.store.runs.cancel(run.id, None, by="test")
    return run.id


def test_trace_covers_a_lost_worker_and_is_the_same_for_every_leader(store_driver: StoreDriver) -> None:
    run = store_driver.submit()
    store_driver.start()
    store_driver.recover(store_driver.owner())
    store_driver.settle(store_driver.start())
    store_driver.submit()  # Unfinished runs are not exported.
    first, second = Collector(store_driver), Collector(store_driver)
    first.export()
    second.export()

    root, *children = first.spans
    assert (root.start, root.end, root.failed) == (run.created_at, store_driver.run(run.id).ended_at, False)
    assert [span.name for span in children] == ["queued", "attempt", "queued", "attempt"]
    assert [span.failed for span in children] == [False, True, False, False]
    assert {(span.trace_id, span.parent_id) for span in children} == {(root.trace_id, root.span_id)}
    assert len({span.span_id for span in first.spans}) == 5
    assert second.spans == first.spans


@pytest.mark.parametrize(("outage", "exported"), [(600, 5), (1000, 0)])
def test_export_resumes_after_an_outage_within_the_backlog_limit(store_driver: StoreDriver, outage, exported) -> None:
    ids = sorted(cancelled_run(store_driver) for _ in range(5))
    collector = Collector(store_driver, batch_size=2)
    collector.available = False
    with pytest.raises(Unavailable):
        collector.export()
    collector.available = True
    collector.now += outage
    for _ in range(5):
        collector.export()
    assert collector.run_ids() == ids[:exported]


def test_caller_decides_sampling_and_invalid_context_is_ignored(store_driver: StoreDriver) -> None:
    sampled = cancelled_run(store_driver, traceparent=f"00-{TRACE}-{PARENT}-01")
    cancelled_run(store_driver, traceparent=f"00-{TRACE}-{PARENT}-00")
    from_bus = cancelled_run(store_driver, trace_id=TRACE)
    invalid = [cancelled_run(store_driver, traceparent=value) for value in ("x", [1], f"00-{'0' * 32}-{PARENT}-01")]
    never, always = Collector(store_driver, sample_ratio=0), Collector(store_driver)
    never.export()
    always.export()
    assert never.run_ids() == [sampled]
    assert always.run_ids() == sorted([sampled, from_bus, *invalid])
    joined = {span.attributes.get("oah.run.id") for span in always.spans if span.trace_id == int(TRACE, 16)}
    assert joined - {None} == {sampled, from_bus}


def test_sdk_is_needed_only_when_tracing_is_on(store, monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "oah.adapters.otel.sink", None)
    assert build_trace_exporter(TracingSettings(), store) is None
    with pytest.raises(InvalidRequest, match="OpenTelemetry SDK"):
        build_trace_exporter(TracingSettings(endpoint="http://127.0.0.1:4318"), store)


@pytest.mark.parametrize("endpoint", ["localhost:4318", "grpc://host", "http://", "http://host:x", "http://a:b@host"])
def test_invalid_endpoint_is_rejected(endpoint: str) -> None:
    with pytest.raises(ValueError, match="endpoint"):
        TracingSettings(endpoint=endpoint)


def test_runs_that_end_without_a_worker_are_counted_once(store_driver: StoreDriver, store_url: str) -> None:
    telemetry = PrometheusTelemetry(process="test", version="0")
    store_driver.submit()
    store_driver.start()
    owner, queued = store_driver.owner(), store_driver.submit()
    with closing(open_store(store_url, telemetry=telemetry)) as store, pytest.MonkeyPatch.context() as patch:
        patch.setattr(store_driver, "store", store)
        for _ in range(2):
            store_driver.recover(owner, RecoveryAction.FAIL)
            store.runs.cancel(queued.id, None, by="test")
    for status in (RunStatus.FAILED, RunStatus.CANCELLED):
        assert telemetry.value("oah_runs_settled_total", status=status, class_=queued.run_class) == 1
