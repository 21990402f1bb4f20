"""Classify an agent's screen and follow the state of its turn."""
