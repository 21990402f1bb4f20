"""Adapters for external systems and libraries, one package each.

Each adapter translates library exceptions into OAH errors. Adapters do not import each other.
"""
