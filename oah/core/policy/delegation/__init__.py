"""Decisions and texts for a lead and its children."""
