"""Relay live terminals from workers to the API's WebSocket clients."""
