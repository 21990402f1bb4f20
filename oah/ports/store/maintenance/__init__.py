"""Store interfaces for background jobs, requeues and retention."""
