"""Choose a new session's agent, options and environment."""
