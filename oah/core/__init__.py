"""Domain types and pure decision logic, computed from values that callers pass in.

This package uses no clock, randomness, system calls, threads, I/O or logging. An import contract enforces this.
Its only third-party libraries validate data and parse Markdown.
"""
