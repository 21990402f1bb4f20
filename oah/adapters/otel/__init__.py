"""Export finished runs as OpenTelemetry traces to an OTLP endpoint."""
