"""The worker process, which claims sessions, runs agents, renews leases and records outcomes.

Decision rules are in `oah.core.policy`, and the shared dispatch operations are in `oah.services`.
"""
