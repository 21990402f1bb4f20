"""Runs, with their attempts, events, questions and results."""
