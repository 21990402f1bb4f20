"""Agent profile definitions: commands, screen rules, hooks, homes and limits."""
