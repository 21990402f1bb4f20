"""Store interfaces for scheduling, following and cancelling runs."""
