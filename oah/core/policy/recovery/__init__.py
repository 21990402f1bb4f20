"""Detect lost workers and inconsistent queues, and decide what happens to their runs."""
