"""Print results, notices and warnings, and ask the user for confirmation."""
