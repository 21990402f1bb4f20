"""Settings of the OpenTelemetry trace export."""

from urllib.parse import urlsplit

from pydantic import Field, field_validator

from oah.settings.section import Section


class TracingSettings(Section):
    """OpenTelemetry traces, which the leading controller exports."""

    endpoint: str | None = None
    """URL of an OTLP/HTTP collector, such as `http://localhost:4318`. Defaults to `OTEL_EXPORTER_OTLP_ENDPOINT`."""
    sample_ratio: float = Field(default=1, ge=0, le=1)
    """Fraction of runs to trace. A run with a `traceparent` follows its caller's decision instead."""

    @field_validator("endpoint")
    @classmethod
    def _validate_endpoint(cls, value: str | None) -> str | None:
        if not value:
            return None
        url = urlsplit(value)
        if url.scheme not in ("http", "https") or not url.hostname or url.port == 0:
            raise ValueError("expected the URL of an OTLP/HTTP collector, such as http://localhost:4318")
        if "@" in url.netloc or url.query:
            raise ValueError("the URL cannot have credentials or a query: use OTEL_EXPORTER_OTLP_HEADERS")
        return value
