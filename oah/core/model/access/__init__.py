"""Workspaces, API keys, people and actors."""
