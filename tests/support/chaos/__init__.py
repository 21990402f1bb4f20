"""Chaos testing: run a fleet under seeded faults and retrying clients, then check invariants.

Run seeds manually with `make chaos-stores` or `python -m tests.support.chaos`.
"""
