"""Domain types such as sessions, runs, workers and messages, as frozen dataclasses and enums.

Decision logic is in `oah.core.policy`, and persistence is in the adapters.
"""
