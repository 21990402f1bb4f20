"""Decide how OAH responds to the issues and pull requests of a watched repository."""
