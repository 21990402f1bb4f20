"""Decide the size of a pool, and which workers leave it."""
