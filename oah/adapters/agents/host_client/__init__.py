"""The worker's client for the PTY host process, which spawns and kills agents."""
