"""Connect the event bus to the sessions, runs and dead letters in OAH's own database."""
