"""Interpret the transcripts and JSON output that agent programs write."""
