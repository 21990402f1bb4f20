"""Apply a patch to the user's own checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from oah.core.parsing.patch import split_patch
from oah.errors import Conflict, InvalidRequest


def apply_patch(patch: bytes, directory: Path) -> list[str]:
    """Merge a patch into the working tree around `directory`, and return the files that have conflicts.

    Uncommitted edits take part in the merge, and the index stays as it is. Raises Conflict, with no file changed,
    if git cannot merge the patch at all.
    """
    located = _git(directory, "rev-parse", "--show-toplevel", "--absolute-git-dir")
    if located.returncode:
        raise InvalidRequest(f"{directory} is not in a git repository", hint="change to your checkout first")
    top, git_dir = map(Path, os.fsdecode(located.stdout).splitlines())
    # An earlier apply may already have deleted a file, which git would refuse to do again.
    files = [
        each
        for each in split_patch(patch)
        if os.path.lexists(top / (each.old_path or each.path))
        or _git(top, "apply", "--reverse", "--check", stdin=each.text).returncode
    ]
    if not files:
        return []
    with tempfile.TemporaryDirectory() as scratch:
        index = os.path.join(scratch, "index")
        if (git_dir / "index").exists():
            shutil.copy2(git_dir / "index", index)
        paths = b"".join(os.fsencode(path) + b"\0" for each in files for path in (each.path, each.old_path) if path)
        _git(top, "update-index", "--add", "--remove", "-z", "--stdin", stdin=paths, index=index)
        merged = _git(
            top, "apply", "--3way", "--whitespace=nowarn", stdin=b"".join(each.text for each in files), index=index
        )
        unmerged = os.fsdecode(_git(top, "ls-files", "-uz", index=index).stdout).split("\0")[:-1]
    if merged.returncode and not unmerged:
        errors = [
            line for line in merged.stderr.decode(errors="replace").splitlines() if line.startswith(("error", "fatal"))
        ]
        raise Conflict(
            f"the change does not apply, and no file was changed: {'; '.join(errors)}",
            hint="run `git fetch` if you lack the session's base commit, or apply it on a new branch from there",
        )
    return sorted({entry.partition("\t")[2] for entry in unmerged})


def _git(
    cwd: Path, *arguments: str, stdin: bytes = b"", index: str | None = None
) -> subprocess.CompletedProcess[bytes]:
    env = {**os.environ, "LC_ALL": "C", **({"GIT_INDEX_FILE": index} if index else {})}
    try:
        return subprocess.run(("git", *arguments), cwd=cwd, env=env, input=stdin, capture_output=True, check=False)
    except OSError as error:
        raise InvalidRequest(f"cannot run git: {error.strerror}") from error
