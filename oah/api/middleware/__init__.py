"""ASGI middleware that applies to every request of the API."""
