"""Recognize the top of a git checkout without running git."""

import os
from pathlib import Path


def is_checkout(directory: Path) -> bool:
    """Like git, skip an empty `.git`. An agent's own sandbox can leave one in a writable directory such as `/tmp`."""
    try:
        return bool(os.listdir(directory / ".git"))
    except OSError:  # A worktree's `.git` is a file.
        return os.path.exists(directory / ".git")
