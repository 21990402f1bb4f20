"""Use cases for schedules and the runs that they submit."""
