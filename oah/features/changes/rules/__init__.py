"""Decide what a start or an action does in each repository."""
