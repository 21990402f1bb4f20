"""OpenTelemetry trace export."""
