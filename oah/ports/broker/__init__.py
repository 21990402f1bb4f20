"""Interfaces and value types of the Redis dispatch broker."""
