"""Use cases of named changes, which apply one prompt or script to many repositories."""
