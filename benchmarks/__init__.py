"""Benchmarks. See docs/reference/performance.md for the commands, methods and results."""
