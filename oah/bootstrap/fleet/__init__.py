"""Assemble a worker's private endpoint and its checks."""
