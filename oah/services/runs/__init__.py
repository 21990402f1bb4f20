"""Use cases for runs and sessions: submission, cancellation, steps and child runs."""
