"""Decide which files and hosts a session or an outbound request can reach."""
