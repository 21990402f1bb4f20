"""Receive a real run's trace over OTLP/HTTP."""

import json
import sys
from datetime import timedelta
from pathlib import Path

from opentelemetry.propagate import inject
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import TracerProvider

from oah.bootstrap.tracing import build_trace_exporter
from oah.settings.tracing import TracingSettings
from tests.support import eventually
from tests.support.agents import acp_agent
from tests.support.mocks.receiver import receiving, status

PROMPT = [
    [
        "update",
        {"sessionUpdate": "tool_call", "toolCallId": "t", "title": "build", "kind": "execute", "status": "completed"},
    ],
    ["say", "confidential"],
    [
        "respond",
        {"result": {"stopReason": "end_turn", "usage": {"inputTokens": 10, "outputTokens": 5, "totalTokens": 15}}},
    ],
]


def test_run_joins_the_callers_trace_despite_collector_errors(start_fleet, short_tmp: Path) -> None:
    profiles = short_tmp / "d" / "agents.d"
    profiles.mkdir(parents=True)
    argv = json.dumps([sys.executable, "-I", acp_agent.__file__])
    (profiles / "coder.toml").write_text(f'name = "coder"\nkind = "acp"\nargv = {argv}\n')
    with receiving() as collector:
        collector.answers = [collector.hang_up, status(401), status(200)]
        env = {"OAH_TRACING__ENDPOINT": f"http://127.0.0.1:{collector.port}", "OTEL_EXPORTER_OTLP_HEADERS": "key=dummy"}
        client = start_fleet(workers=1, lease_seconds=30, env=env, ready_within=120).client
        with TracerProvider().get_tracer("test").start_as_current_span("caller") as caller:
            metadata = {}
            inject(metadata)
            run = client.submit(client.create_session("coder"), json.dumps(PROMPT), metadata=metadata)
        assert client.wait(run, timeout=120)["status"] == "completed"
        request = eventually(lambda: collector.got[2:], within=30, every=0.2)[0]

    assert (request.path, request.headers["key"]) == ("/v1/traces", "dummy")
    assert b"confidential" not in request.body
    [batch] = ExportTraceServiceRequest.FromString(request.body).resource_spans
    assert {each.key: each.value.string_value for each in batch.resource.attributes}["service.name"] == "oah"
    spans = {span.name: span for span in batch.scope_spans[0].spans}
    root, context = spans["run coder"], caller.get_span_context()
    assert {int.from_bytes(span.trace_id) for span in spans.values()} == {context.trace_id}
    assert int.from_bytes(root.parent_span_id) == context.span_id
    assert spans["queued"].parent_span_id == spans["attempt"].parent_span_id == root.span_id
    assert spans["tool"].parent_span_id == spans["attempt"].span_id
    attributes = {each.key: each.value for each in root.attributes}
    assert attributes["oah.run.id"].string_value == run["id"]
    assert attributes["gen_ai.usage.input_tokens"].int_value == 10
    assert attributes["gen_ai.operation.name"].string_value == "invoke_agent"
    assert attributes["gen_ai.conversation.id"].string_value == run["session_id"]
    assert {each.key: each.value.string_value for each in spans["tool"].attributes}["gen_ai.tool.name"] == "execute"


def test_standard_variables_apply_and_a_refused_batch_is_dropped(store_driver, monkeypatch):
    def build():
        return build_trace_exporter(TracingSettings(), store_driver.store)

    store_driver.submit(metadata={"traceparent": f"00-{'a' * 32}-{'b' * 16}-01"})
    store_driver.settle(store_driver.start())
    monkeypatch.setattr("oah.services.monitoring.traces.COMMIT_DELAY", timedelta(0))
    with receiving() as collector:
        collector.answers = [status(400)]
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{collector.port}")
        export = build()
        export()
        export()
        monkeypatch.setenv("OTEL_TRACES_SAMPLER", "always_off")
        build()()
        assert [request.path for request in collector.got] == ["/v1/traces"]
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
    assert build() is None
