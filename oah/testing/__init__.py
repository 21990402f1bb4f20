"""Public test kit with scripted agents, multi-process fleets and fault injection.

It may import any part of OAH. Production code must not import it.
"""
