"""Options and environment for running git in a directory that an agent can modify."""

from __future__ import annotations

import os
from pathlib import Path

GIT = ("git", "-c", "core.hooksPath=/dev/null", "-c", "core.fsmonitor=false", "-c", "safe.directory=*")


def git_environment(top: Path, search_path: str) -> dict[str, str]:
    """Return an environment without the worker's configuration or secrets, in which git does not look above `top`."""
    return {
        "PATH": search_path,
        "HOME": "/nonexistent",
        "LC_ALL": "C",
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_CONFIG_GLOBAL": os.devnull,
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_OPTIONAL_LOCKS": "0",
        "GIT_CEILING_DIRECTORIES": str(top.parent),
    }
