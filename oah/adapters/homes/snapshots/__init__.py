"""Save and restore directories as content-addressed snapshots."""
