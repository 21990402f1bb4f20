"""Create git repositories for tests."""

import os
import subprocess
from pathlib import Path


def git(directory: Path, *arguments: str, stdin: bytes = b"") -> str:
    """Run git without the user's configuration and return its output."""
    options = ("-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "safe.directory=*")
    env = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    argv = ("git", *options, *arguments)
    return subprocess.run(argv, cwd=directory, env=env, input=stdin, stdout=subprocess.PIPE, check=True).stdout.decode()


def create_repository(directory: Path, files: dict[str, bytes]) -> Path:
    """Create a repository on branch `main`, with one commit if there are files."""
    directory.mkdir(parents=True)
    git(directory, "init", "-q", "-b", "main")
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
    if files:
        git(directory, "add", ".")
        git(directory, "commit", "-qm", "first")
    return directory
