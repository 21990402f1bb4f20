"""Dispatch maintenance tasks to a job process through rq.

This is the only package that imports rq. The queue carries only task names and row IDs, and SQL is the source of truth.
Task handlers are in `oah.services`.
"""
