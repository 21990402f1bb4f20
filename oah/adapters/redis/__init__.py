"""The Redis broker: connections, key definitions, Lua scripts and the broker ports built on them.

Redis holds only dispatch state; SQL is the source of truth.
"""
