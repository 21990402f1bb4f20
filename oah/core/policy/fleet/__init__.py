"""Decide how much work a worker can hold, and how workers are restarted."""
