"""Run git for sessions: clone and push remote repositories, manage worktrees and capture diffs."""
