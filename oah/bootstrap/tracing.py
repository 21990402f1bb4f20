"""Assemble the optional trace export."""

import logging
import os
from datetime import timedelta

from oah import __version__
from oah.controller.config import ControllerConfig
from oah.core.policy.monitoring.tracing import Sampler, parse_sampler
from oah.errors import InvalidRequest
from oah.ports.store.store import Store
from oah.resources.process import ProcessResources
from oah.runtime.duties import Duty, DutyThread
from oah.runtime.loop import Backoff
from oah.services.monitoring.traces import TraceExporter
from oah.settings.tracing import TracingSettings

log = logging.getLogger(__name__)


def build_trace_exporter(settings: TracingSettings, store: Store) -> TraceExporter | None:
    """Build the exporter, or return None if tracing is off. Raises InvalidRequest if the extra is not installed."""
    if os.environ.get("OTEL_SDK_DISABLED", "").lower() == "true" or not (settings.endpoint or _has_standard_endpoint()):
        return None
    try:
        from oah.adapters.otel.sink import OtlpSink  # noqa: PLC0415 - may be missing
    except ModuleNotFoundError as error:
        if settings.endpoint is None:  # A platform may set the standard variables for every process.
            log.warning("OTEL_EXPORTER_OTLP_ENDPOINT has no effect without the otel extra")
            return None
        raise InvalidRequest(
            "OAH_TRACING__ENDPOINT needs the OpenTelemetry SDK and its OTLP exporter",
            code="invalid_settings",
            hint="install OAH again with the otel extra; see docs/how-to/install.md",
        ) from error
    sink = OtlpSink(settings.endpoint, version=__version__)
    sampler = Sampler(settings.sample_ratio)
    if "sample_ratio" not in settings.model_fields_set:
        sampler = parse_sampler(
            os.environ.get("OTEL_TRACES_SAMPLER", ""), os.environ.get("OTEL_TRACES_SAMPLER_ARG", "")
        )
    return TraceExporter(store.run_history, sink, store.now, sampler.ratio, follow_parent=sampler.follow_parent)


def _has_standard_endpoint() -> bool:
    """Return whether the standard variables ask for traces over OTLP/HTTP."""
    endpoint, protocol = (
        os.environ.get(f"OTEL_EXPORTER_OTLP_TRACES_{name}") or os.environ.get(f"OTEL_EXPORTER_OTLP_{name}")
        for name in ("ENDPOINT", "PROTOCOL")
    )
    return bool(endpoint) and protocol != "grpc" and "otlp" in (os.environ.get("OTEL_TRACES_EXPORTER") or "otlp")


def declare_trace_duties(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Declare the duty that exports traces, unless tracing is off."""
    export = build_trace_exporter(resources.settings.tracing, resources.store)
    if export is None:
        return []
    thread = DutyThread("traces", backoff=Backoff(first=timedelta(seconds=1), cap=timedelta(seconds=30)))
    return [Duty("export_traces", lambda _: export(), every=rules.tick_every, thread=thread, on_gain=export.begin)]
