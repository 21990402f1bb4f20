"""Parse cron expressions and time zones, and compute fire times.

This is the only package that imports cronsim. Scheduling policy is in `oah/core/policy/runs/schedules.py`.
"""
