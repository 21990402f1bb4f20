"""Benchmarks. See docs/explanation/performance.md for the commands, methods and results."""
