"""Evaluate the shipped dashboards on a real Prometheus, and draw them without a Grafana server."""
