"""Application use cases that load state, apply a policy and commit the result.

Services perform I/O through ports. They own no threads or timers; a `runtime.Loop` calls the periodic ones.
"""
