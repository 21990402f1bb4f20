"""Reach a server from a command: through its API, its status endpoints or its database."""
