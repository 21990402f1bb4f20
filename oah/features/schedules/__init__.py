"""Cron schedules, which submit a run or start a change once for each fire time."""
