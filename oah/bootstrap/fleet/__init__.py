"""Assemble a worker's private endpoint and checks, and the leader's duties for the fleet."""
