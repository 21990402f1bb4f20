"""Decide which model provider and key a session uses, and what its requests may cost."""
