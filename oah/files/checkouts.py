"""Recognize the top of a git checkout without running git."""

import os


def is_checkout(directory: str | os.PathLike[str]) -> bool:
    """Return whether a directory is the top of a git checkout.

    Like git, this skips an empty `.git`. An agent's own sandbox can leave one in a writable directory such as `/tmp`.
    """
    marker = os.path.join(directory, ".git")
    try:
        return bool(os.listdir(marker))
    except OSError:  # A worktree's `.git` is a file.
        return os.path.exists(marker)
