"""Decide which worker takes which session, and keep the broker's queues consistent with SQL."""
