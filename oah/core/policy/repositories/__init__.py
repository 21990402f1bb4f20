"""Decide how a session's clone follows its repository, and what OAH publishes."""
