"""Prometheus metric definitions and the implementation of the telemetry port.

Every metric must be declared in `metrics.py`. Dashboards and alert rules are checked against those declarations.
"""
