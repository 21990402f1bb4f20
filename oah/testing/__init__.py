"""Public test kit with scripted agents, multi-process fleets, fault injection and invariant checkers.

It may import any part of OAH. Production code must not import it.
"""
