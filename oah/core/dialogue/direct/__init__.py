"""Express the messages of Claude Code's and Codex's own protocols in the terms of ACP."""
