"""Assemble background jobs, retention and the limits on storage."""
