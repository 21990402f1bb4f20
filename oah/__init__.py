"""OAH: a Redis-backed, distributed session-queue worker pool for agent runs.

SQL is the source of truth, Redis dispatches sessions, workers drive agents in terminals, and a controller recovers from
failures. This module imports nothing, to keep `import oah` fast.
"""

__version__ = "0.13.0"
