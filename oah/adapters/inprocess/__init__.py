"""Adapters that do no I/O: the `noop` benchmark agent, a factory that routes by profile, and an in-memory job queue."""
