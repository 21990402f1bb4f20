"""Use cases for cron schedules and the runs that they submit."""
