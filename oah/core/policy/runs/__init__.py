"""Decide the course of a run: its start, turns, questions, children and retries."""
