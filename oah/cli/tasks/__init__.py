"""Present sessions to a person as tasks, to list them or to choose one."""
