"""Assemble the optional trace export."""

from __future__ import annotations

from oah import __version__
from oah.errors import InvalidRequest
from oah.ports.store.protocol import Store
from oah.services.monitoring.traces import TraceExporter
from oah.settings.tracing import TracingSettings


def build_trace_exporter(settings: TracingSettings, store: Store) -> TraceExporter | None:
    """Build the exporter, or return None if tracing is off. Raises InvalidRequest if the extra is not installed."""
    if settings.endpoint is None:
        return None
    try:
        from oah.adapters.otel.sink import OtlpSink
    except ModuleNotFoundError as error:
        raise InvalidRequest(
            "OAH_TRACING__ENDPOINT needs the OpenTelemetry SDK and its OTLP exporter",
            code="invalid_settings",
            hint='install OAH with the otel extra: pip install ".[otel]"',
        ) from error
    sink = OtlpSink(settings.endpoint, version=__version__)
    return TraceExporter(store.run_history, sink, store.now, settings.sample_ratio)
