"""Renew session leases and stop the agents whose lease is lost."""
