"""Infrastructure for long-running processes: components, loops, signal handling, leadership and logging."""
