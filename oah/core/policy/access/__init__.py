"""Decide who may use the API, and which input it accepts."""
