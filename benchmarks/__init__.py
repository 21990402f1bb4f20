"""Benchmarks. README.md lists the commands, and docs/reference/performance.md has the main results."""
