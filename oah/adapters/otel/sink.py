"""Send spans to an OpenTelemetry collector over OTLP/HTTP."""

import logging
import ssl
from collections.abc import Sequence
from datetime import datetime
from itertools import batched
from typing import Any, override

import requests
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExportResult
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanContext, Status, StatusCode, TraceFlags

from oah.core.model.runs.trace import Span
from oah.errors import Unavailable
from oah.tls import relax

log = logging.getLogger(__name__)

_NO_RESPONSE = 0
_RETRIED_STATUSES = (_NO_RESPONSE, 401, 403, 408, 429, 502, 503, 504)
"""No response, or one that says nothing about the spans."""
SPANS_PER_REQUEST = 512
TIMEOUT_SECONDS = 4
"""Shorter than the controller's shutdown grace period."""


class _TlsAdapter(requests.adapters.HTTPAdapter):
    """Connects with OAH's checks. The library still loads the CAs and the client's certificate."""

    @override
    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        super().init_poolmanager(*arguments, ssl_context=_create_empty_context(), **options)

    @override
    def proxy_manager_for(self, proxy: str, **options: Any) -> Any:
        return super().proxy_manager_for(proxy, ssl_context=_create_empty_context(), **options)


def _create_empty_context() -> ssl.SSLContext:
    return relax(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))


class OtlpSink:
    """`SpanSink` that takes headers, TLS options and resource attributes from the standard `OTEL_*` variables."""

    def __init__(self, endpoint: str | None, *, version: str) -> None:
        url = endpoint and endpoint.rstrip("/").removesuffix("/v1/traces") + "/v1/traces"
        self._status = _NO_RESPONSE
        session = requests.Session()
        session.mount("https://", _TlsAdapter())
        session.hooks["response"].append(self._record_status)
        self._exporter = OTLPSpanExporter(endpoint=url, timeout=TIMEOUT_SECONDS, session=session)
        defaults = Resource({"service.name": "oah", "service.version": version})
        self._resource = defaults.merge(OTELResourceDetector().detect())
        self._scope = InstrumentationScope("oah", version)

    def send(self, spans: Sequence[Span]) -> None:
        """Deliver the spans. Raises `Unavailable`, after the library has logged the reason."""
        for page in batched(spans, SPANS_PER_REQUEST):
            batch = [self._convert(span) for span in page]
            self._status = _NO_RESPONSE
            if self._exporter.export(batch) is not SpanExportResult.SUCCESS:
                if self._status in _RETRIED_STATUSES:
                    raise Unavailable("the OpenTelemetry collector did not accept the spans")
                log.warning("dropping %d spans that the collector refused with status %s", len(batch), self._status)

    def _record_status(self, response: requests.Response, **_: object) -> None:
        self._status = response.status_code

    def _convert(self, span: Span) -> ReadableSpan:
        return ReadableSpan(
            name=span.name,
            context=_context(span.trace_id, span.span_id),
            parent=None if span.parent_id is None else _context(span.trace_id, span.parent_id),
            resource=self._resource,
            instrumentation_scope=self._scope,
            attributes={key: value for key, value in span.attributes.items() if value is not None},
            status=Status(StatusCode.ERROR if span.failed else StatusCode.UNSET),
            start_time=_nanoseconds(span.start),
            end_time=_nanoseconds(span.end),
        )


def _context(trace_id: int, span_id: int) -> SpanContext:
    return SpanContext(trace_id, span_id, is_remote=False, trace_flags=TraceFlags(TraceFlags.SAMPLED))


def _nanoseconds(timestamp: datetime) -> int:
    return round(timestamp.timestamp() * 1_000_000) * 1000
