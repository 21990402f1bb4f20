"""The files of sessions and their stored copies."""
