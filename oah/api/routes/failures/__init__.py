"""Routes for problems, dead letters, requeues and maintenance jobs."""
