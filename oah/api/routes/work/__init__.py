"""Routes that start sessions and runs, follow them and read their results."""
