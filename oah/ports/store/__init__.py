"""Interfaces and value types of the SQL store, one module per repository."""
