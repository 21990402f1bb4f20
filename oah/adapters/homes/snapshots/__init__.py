"""Save and restore directories as content-addressed snapshots in the blob store."""
