"""Find, check and configure the agent programs of sessions."""
