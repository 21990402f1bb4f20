"""Lanes, groups of sessions and broker epochs."""
