"""Read, emulate and record the terminal of an agent process."""
