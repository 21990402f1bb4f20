"""Create an agent's home, working and scratch directories, and the files it needs at startup."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from oah.core.dialogue.config.screen_profile import StartFile
from oah.errors import AgentError
from oah.ports.agent import AgentSpec


def create_directories(spec: AgentSpec, scratch: Path) -> None:
    """Create the agent's directories and assign them to its user. Raises OSError."""
    home = Path(spec.home)
    home.mkdir(parents=True, exist_ok=True)
    cwd = (Path(spec.cwd),) if spec.own_cwd else ()
    for directory in cwd:
        directory.mkdir(parents=True, exist_ok=True)
    scratch.mkdir(parents=True, mode=0o700)
    if spec.uid is not None:
        for directory in (home, scratch, *cwd):
            directory.parent.chmod(0o711)  # allow traversal but not listing
            os.chown(directory, spec.uid, -1 if spec.gid is None else spec.gid)


def write_private_file(path: Path, text: str, *, uid: int | None) -> None:
    """Write a file that only the agent's user can read. Raises AgentError `scratch_unwritable`."""
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600), "wb") as file:
            file.write(text.encode())
        if uid is not None:
            os.chown(path, uid, -1)
    except OSError as error:
        raise AgentError(f"cannot write {path}: {error.strerror}", code="scratch_unwritable") from error


def remove_scratch_dir(scratch: Path) -> None:
    """Remove the scratch directory if it exists."""
    shutil.rmtree(scratch, ignore_errors=True)


def write_start_files(spec: AgentSpec, files: Sequence[StartFile]) -> None:
    """Create any missing home files that suppress first-run prompts. Raises AgentError `spawn_failed`."""
    home = Path(spec.home)
    for file in files:
        path = home / file.path
        if path.exists():
            continue
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(file.text.replace("{cwd}", spec.cwd).replace("{home}", spec.home), encoding="utf-8")
            if spec.uid is not None:
                for entry in (path, *path.parents):
                    if entry == home:
                        break
                    os.chown(entry, spec.uid, -1 if spec.gid is None else spec.gid)
        except OSError as error:
            raise AgentError(f"cannot write {path}: {error.strerror}", code="spawn_failed") from error
