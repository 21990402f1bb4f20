"""Decide who may instruct the Slack bridge, what an agent reads of a thread, and what the bridge posts."""
