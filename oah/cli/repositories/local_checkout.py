"""Run git in the user's own checkout, as the user."""

import os
import shlex
import subprocess
import tempfile
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.git.command import describe_exit, shell_prelude
from oah.errors import Conflict, InvalidRequest
lazy from oah.adapters.git.apply import ApplyTarget
lazy from oah.adapters.git.trees import Shell


@contextmanager
def open_checkout(directory: Path) -> Generator[ApplyTarget]:
    """Yield the working tree around `directory`, for merging sessions' changes. Raises InvalidRequest or Conflict."""
    with open_shell(directory) as shell:
        yield ApplyTarget(shell)


@contextmanager
def open_shell(directory: Path) -> Generator[Shell]:
    """Yield a shell for the working tree around `directory`. Raises InvalidRequest or Conflict."""
    located = run_git(directory, "rev-parse", "--show-toplevel")
    if located.returncode:
        raise InvalidRequest(f"{directory} is not in a git repository", hint="change to your checkout first")
    with tempfile.TemporaryDirectory(prefix="oah-apply-") as scratch:
        try:
            yield _LocalShell(os.fsdecode(located.stdout).removesuffix("\n"), f"{scratch}/index")
        except OSError as error:
            raise Conflict(f"cannot use the checkout {directory}: {error}") from error


@dataclass(frozen=True, slots=True)
class _LocalShell:
    """Implements `Shell`. New objects go to the repository, and git removes them like any other unused ones."""

    top: str
    scratch: str

    def call(self, *words: str, stdin: bytes = b"", tolerate: tuple[int, ...] = ()) -> bytes:
        done = _run(("/bin/sh", "-c", shell_prelude() + shlex.join(words)), Path(self.top), stdin, self.scratch)
        if done.returncode not in (0, *tolerate):
            raise Conflict(describe_exit(done.returncode, done.stderr))
        return done.stdout

    def operate[T](self, operation: Callable[..., T], *arguments: object) -> T:
        return operation(*arguments)


def run_git(
    cwd: Path, *arguments: str, stdin: bytes = b"", index: str | None = None
) -> subprocess.CompletedProcess[bytes]:
    """Run git as the user, optionally with another index. Raises InvalidRequest if git is missing."""
    return _run(("git", *arguments), cwd, stdin, index)


def _run(argv: tuple[str, ...], cwd: Path, stdin: bytes, index: str | None) -> subprocess.CompletedProcess[bytes]:
    env = {**os.environ, "LC_ALL": "C", **({"GIT_INDEX_FILE": index} if index else {})}
    try:
        return subprocess.run(argv, cwd=cwd, env=env, input=stdin, capture_output=True, check=False)
    except OSError as error:
        raise InvalidRequest(f"cannot run git: {error.strerror}") from error
