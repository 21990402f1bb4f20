"""SQL repositories for cron schedules and the runs that they submit."""
