"""Serve live terminals to the API over the worker's private endpoint."""
