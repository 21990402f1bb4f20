"""Store interfaces for child sessions and short IDs."""
