"""Chaos on separate hosts: each process has its own network namespace, disk and name.

Run seeds with `make chaos`. Seed 0 cuts each pair of role and store in turn. `make soak` keeps a load for an hour.
"""
