"""Decide how messages are encoded, and when they wake an agent."""
