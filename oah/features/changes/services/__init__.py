"""Start changes and carry out their actions."""
