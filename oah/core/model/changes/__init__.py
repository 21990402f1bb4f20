"""Named changes and the tasks in their tables."""
