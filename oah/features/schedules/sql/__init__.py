"""SQL repositories for schedules and the runs that they submit."""
