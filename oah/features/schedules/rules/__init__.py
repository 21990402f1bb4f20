"""Decide what a due schedule does, and when one is a problem."""
