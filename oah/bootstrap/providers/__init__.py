"""Assemble a worker's provider proxy and its price list."""
