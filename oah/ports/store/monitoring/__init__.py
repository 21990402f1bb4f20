"""Store interfaces for statistics, wait reasons and finished runs."""
