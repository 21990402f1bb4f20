"""Pytest plugins that select, order and start the tests."""
