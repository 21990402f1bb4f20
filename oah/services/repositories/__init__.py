"""Resolve a session's repository, and take its runs from checkout to pull request."""
