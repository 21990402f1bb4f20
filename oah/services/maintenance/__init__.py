"""Use cases for maintenance: background jobs, requeues, dead letters and retention."""
