"""Move many of a session's files as tar archives. Servers and clients share these functions."""
