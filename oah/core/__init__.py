"""Domain types and pure decision logic, computed from values that callers pass in.

This package uses no clock, randomness, system calls, threads, I/O, logging or third-party libraries. An import contract
enforces this.
"""
