"""Parse cron expressions and time zones, and compute fire times.

This is the only package that imports cronsim. Scheduling policy is in `oah/features/schedules/rules/firing.py`.
"""
